name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *" # every night, the groups of costly tests
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 70
    strategy:
      fail-fast: false
      matrix:
        # The group "platforms" is left out, because it needs cgroup v1, and hosted runners have only v2.
        part: >-
          ${{ fromJSON(contains('push pull_request', github.event_name) && '["gate"]' || '["searches", "simulators",
          "clients", "storms", "benchmarks", "managed", "hosts", "releases", "packages", "integrations",
          "pythons", "stalls"]') }}
    container:
      image: buildpack-deps:bookworm # Debian 12 with git
      options: --privileged --init # the tests make network namespaces, mounts and containers
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the format check compares with an earlier commit
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: .ci/run ${{ matrix.part }}
