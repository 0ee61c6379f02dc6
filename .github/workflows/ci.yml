name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 1-6" # the groups of costly tests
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
    timeout-minutes: 190 # .ci/run has its own limit: one hour, or three if it is thorough
    strategy:
      fail-fast: false
      matrix:
        # The group "platforms" is left out, because it needs cgroup v1, and hosted runners have only v2.
        part: >-
          ${{ fromJSON(contains('push pull_request', github.event_name) && '["gate"]' || '["gate", "searches",
          "simulators", "clients", "storms", "benchmarks", "managed", "hosts", "releases", "packages", "integrations",
          "pythons", "stalls"]') }}
    container:
      image: buildpack-deps:bookworm # Debian 12 with git
      options: --privileged --init # the tests make network namespaces, mounts and containers
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: .ci/run ${{ matrix.part }}
