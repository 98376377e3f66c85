name: push
on:
  push:
    branches: ["**"]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  gate:
    uses: ./.github/workflows/suite.yaml
    with:
      shards: "[1, 2, 3]"
