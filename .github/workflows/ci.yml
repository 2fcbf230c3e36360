# Each job runs one stage of .ci/run. Tags and manual runs add the stages of `.ci/run release`.
# The searches with new seeds are in searches.yml, and publishing doesn't wait for them.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  merge:
    strategy:
      fail-fast: false
      matrix:
        stage: [test, unit, simulation, integration, chaos, sample]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}

  release:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        stage: [lowest, current, targets, explore, untidy, replay, age, long, vm]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}

  publish:
    if: github.ref_type == 'tag' && github.event_name == 'push'
    needs: [merge, release]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make dist
      - name: Check that the tag names the version, and that both packages exist
        run: ls "dist/stackd-${GITHUB_REF_NAME#v}.tar.gz" "dist/stackd_${GITHUB_REF_NAME#v}"_{amd64,arm64}.deb
      - run: awk '/^## / { n++; next } n == 1' CHANGELOG.md >notes.md
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
        env:
          GH_TOKEN: ${{ github.token }}
