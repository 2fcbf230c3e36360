# Each job runs one stage of .ci/run. Tags and manual runs add the stages of `.ci/run release`.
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
        stage: [lint, unit, simulation, integration, chaos]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}

  release:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        stage: [lowest, current, targets, explore, seeds, long, vm]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
