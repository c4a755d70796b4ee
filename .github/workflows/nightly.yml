name: Nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        # The CI workflow covers the minimum Rust version and macOS.
        part: [library, mutations, seeds, chaos, upgrades, failover, simulation, mapreduce, moves, disks, operation, redis, instructions]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
      - run: bash .ci/full ${{ matrix.part }}
        env:
          # Ubuntu packages Chromium only as a snap.
          CHROMIUM: /usr/bin/google-chrome

  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get update && sudo apt-get install -y redis-server
      - run: cargo test --workspace --locked

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-deny
      - run: cargo deny --exclude-dev --exclude kontiki-raft-comparison check
