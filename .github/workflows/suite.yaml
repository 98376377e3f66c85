# Runs one tier of the tests (docs/development/testing.md) as root on Debian 13. The other workflows call it.
name: suite
on:
  workflow_call:
    inputs:
      tier:
        description: --full, --soak, or empty for the gate
        type: string
        default: ""
      shards:
        description: the shard numbers from 1, as a JSON list
        type: string
        default: "[1]"
      seed:
        description: the seed of a tier's inputs and samples, if it is not the default
        type: string
        default: ""
      newest-python:
        description: use the newest Python for which all dependencies have wheels, instead of Debian's
        type: boolean
        default: false
      coverage:
        description: run the gate in a shuffled order and publish its branch coverage
        type: boolean
        default: false
permissions:
  contents: read
jobs:
  tests:
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(inputs.shards) }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.tier == '' && 90 || 180 }}
    env:
      SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
    container:
      image: debian:trixie
      # The tests create namespaces, mount file systems and run a container engine. In a private cgroup namespace,
      # the engine could not enable cgroup v2 controllers, because the job's processes would be in the top cgroup.
      options: --privileged --init --cgroupns=host
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - if: inputs.tier == '--full'
        name: Delete the runner's unused SDKs, because it guarantees only 14 GB of disk space
        run: rm -rf /unused/*/*
      - name: Let the tests' users without capabilities create user namespaces, which Ubuntu 24.04 restricts
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$setting" ]; then echo 0 >"$setting"; fi
      - run: apt-get update && apt-get install --yes --no-install-recommends bzip2 ca-certificates curl git
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests extract earlier releases
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - if: inputs.tier == '--full' || inputs.newest-python
        uses: mamba-org/setup-micromamba@v3
      - if: inputs.newest-python
        name: Install Python from conda-forge, because the builds of actions/setup-python are for Ubuntu
        run: | # orjson has no wheel for 3.15
          micromamba create --yes --override-channels --channel conda-forge --prefix /opt/python python=3.14
          echo PYTHON=/opt/python/bin/python >>"$GITHUB_ENV"
      - if: inputs.tier == '' && !inputs.coverage
        run: .ci/run --shard "$SHARD" --slowest 1000
      - if: inputs.coverage
        run: ./scripts/coverage .ci/run --shuffle "$GITHUB_RUN_NUMBER"
      - if: inputs.coverage && !cancelled()
        uses: actions/upload-artifact@v7
        with:
          name: coverage
          path: build/coverage
          if-no-files-found: error
      - if: inputs.tier != ''
        run: ./scripts/test "$TIER" --shard "$SHARD" --slowest 1000 ${SEED:+--seed "$SEED"}
        env:
          TIER: ${{ inputs.tier }}
          SEED: ${{ inputs.seed }}
      - if: inputs.tier == '--full' && !cancelled()
        uses: actions/upload-artifact@v7
        with:
          name: results-${{ matrix.shard }}-${{ github.run_attempt }}
          path: build/test-results
