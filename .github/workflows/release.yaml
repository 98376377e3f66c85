# When a version tag is pushed, builds and tests the distributions and the image, and attaches them to a release.
# A manual run stops before the release, and publishes nothing.
# The uploads to PyPI and to an image registry are off until the owner enables them; see docs/development/releasing.md.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  full:
    uses: ./.github/workflows/suite.yaml
    with:
      tier: --full
      shards: "[1, 2, 3, 4]"
  build:
    needs: full
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: debian:trixie
      options: --privileged --init # the tests create namespaces
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git python3
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: Combine the shards' results, which the build demands
        uses: actions/download-artifact@v8
        with:
          pattern: results-*
          merge-multiple: true
          path: build/test-results
      - run: ./scripts/release build ${TAG:+"$TAG"}
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
          REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
      - run: ./scripts/release test
      - name: Build the site
        run: ./scripts/setup docs && .programs/docs/bin/mkdocs build --strict
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        with:
          name: site
          path: build/site
          if-no-files-found: error
  image:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: ./scripts/release image
      - name: Run the Compose example with that image
        working-directory: examples/container
        run: |
          MHSM_CLIENT_SECRET=$(openssl rand -hex 16)
          export MHSM_CLIENT_SECRET
          docker compose run --rm app || { docker compose logs mhsm; exit 1; }
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ runner.arch }}
          path: dist/image
          if-no-files-found: error
  release:
    needs: image
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          merge-multiple: true
          path: dist/image
      - run: gh release create "$GITHUB_REF_NAME" dist/*/* --verify-tag --notes-file dist/notes.md --prerelease="$CANDIDATE"
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          CANDIDATE: ${{ contains(github.ref_name, 'rc') }}
  pypi:
    needs: release
    if: vars.PUBLISH_TO_PYPI == 'true'
    strategy:
      fail-fast: false
      matrix:
        project: [mhsm-pool-simulator, mhsm-fabric-controller, pytest-mhsm]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    # PyPI accepts only one pending publisher for each combination of workflow and environment.
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: dist/${{ matrix.project }}
  registry:
    needs: release
    if: vars.REGISTRY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with:
          registry: ${{ vars.REGISTRY }}
          username: ${{ vars.REGISTRY_USER || github.actor }}
          password: ${{ vars.REGISTRY_USER == '' && secrets.GITHUB_TOKEN || secrets.REGISTRY_TOKEN }}
      - id: metadata
        uses: docker/metadata-action@v6
        with:
          images: ${{ vars.REGISTRY }}/${{ github.repository }}
          tags: |
            type=pep440,pattern={{version}}
            type=pep440,pattern={{major}}.{{minor}}
      - uses: docker/build-push-action@v7
        with:
          context: .
          file: deploy/Dockerfile
          platforms: linux/amd64,linux/arm64
          push: true
          tags: ${{ steps.metadata.outputs.tags }}
          labels: ${{ steps.metadata.outputs.labels }}
