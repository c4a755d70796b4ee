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
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
      - run: bash .ci/run
        env:
          # Ubuntu packages Chromium only as a snap.
          CHROMIUM: /usr/bin/google-chrome
