name: pull request
on: pull_request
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
  newest-python:
    uses: ./.github/workflows/suite.yaml
    with:
      newest-python: true
      shards: "[1, 2, 3]"
