name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 1-6" # the simulators and the live tests
    - cron: "17 2 * * 0" # the same in their thorough form
  workflow_dispatch:
    inputs:
      thorough:
        description: Search for longer, and run whole matrices
        type: boolean

env:
  THOROUGH: ${{ (github.event.schedule == '17 2 * * 0' || inputs.thorough) && '1' || '' }}

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        tier: >-
          ${{ fromJSON(contains('push pull_request', github.event_name) && '["gate"]' || '["gate", "simulators", "live"]') }}
    container:
      image: buildpack-deps:bookworm # Debian 12 with git
      options: --privileged --init # the tests make network namespaces, mounts and containers
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - if: matrix.tier == 'gate'
        run: .ci/run
      - if: matrix.tier == 'simulators'
        run: .ci/run simulators
      # The area "platforms" is left out, because it needs cgroup v1, and hosted runners have only v2.
      - if: matrix.tier == 'live'
        run: find tests -mindepth 1 -maxdepth 1 -type d ! -name platforms -print0 | xargs -0 .ci/run live
