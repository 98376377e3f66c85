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
  newest-python:
    uses: ./.github/workflows/suite.yaml
    with:
      newest-python: true
