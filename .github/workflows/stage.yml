name: Stage

on:
  workflow_call:
    inputs:
      stage:
        description: A stage of .ci/run
        required: true
        type: string

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      # Tests create namespaces and cgroups, and start Docker Engines, whose data in /tmp can't be on overlayfs.
      options: --privileged --init --cgroupns=host --volume /tmp
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests install earlier releases from the history
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run "$STAGE"
        env:
          STAGE: ${{ inputs.stage }}
