name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          cache: ci
      - run: bash .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - name: Install the `rust-version` of Cargo.toml
        run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
      - uses: Swatinem/rust-cache@v2
      - run: brew install redis
      - run: cargo test --workspace --locked --no-run
      - run: bash .ci/portability example target/debug/kontiki
      - run: cargo test --locked -p kontiki-platform -p kontiki-testkit -p kontiki-wal
      - name: All tests
        # Advisory, because they have never run on macOS.
        continue-on-error: true
        run: |
          ulimit -n 10240
          for host in 0.{2..49} 1.{1..9}; do sudo ifconfig lo0 alias "127.0.$host"; done
          CI=false cargo test --workspace --locked --no-fail-fast
