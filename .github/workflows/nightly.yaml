name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  full:
    uses: ./.github/workflows/suite.yaml
    with:
      tier: --full
      shards: "[1, 2, 3, 4]"
      seed: ${{ github.run_number }} # each night runs another sample of the large tables
  shuffled-with-coverage:
    uses: ./.github/workflows/suite.yaml
    with:
      newest-python: true
      coverage: true
