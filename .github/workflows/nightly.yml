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
        parts: [docs library mutations, seeds, chaos races, upgrades, failover moves disks mapreduce redis operation]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.parts }}
      - run: bash .ci/full ${{ matrix.parts }}
        env:
          SEEDS_SECONDS: 7200
          CHAOS_SECONDS: 7200
      - name: Keep the evidence of a failed chaos run, which its seed does not repeat
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.parts }}
          path: /tmp/kontiki-chaos-*
          if-no-files-found: ignore

  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: rustup update stable
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && sudo apt-get install -y redis-server
      - run: cargo test --workspace --locked

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: Swatinem/rust-cache@v2
      - run: cargo install --locked cargo-deny
      - run: cargo deny --exclude-dev --exclude kontiki-raft-comparison check
