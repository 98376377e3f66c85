name: weekly
on:
  schedule:
    - cron: "17 4 * * 0"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  soak:
    uses: ./.github/workflows/suite.yaml
    with:
      tier: --soak
      shards: "[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]"
