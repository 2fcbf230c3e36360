# Searches for bugs with new seeds: the stages of `.ci/run scheduled`.
name: Searches

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    strategy:
      fail-fast: false
      matrix:
        stage: [seeds, soak, faults]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
