name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Ubuntu 22.04 with compilers. The binary needs the glibc that it was built with, here 2.35.
    container: buildpack-deps:jammy
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - name: Install Rust
        shell: bash
        run: |
          curl --proto =https --fail --silent --show-error https://sh.rustup.rs |
            sh -s -- -y --profile minimal
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: cargo xtask dist
      - name: Check that the tag names the version
        run: test "v$(target/dist/kontiki --version | cut -d ' ' -f 2)" = "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages

  image:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - name: Check that the image builds and runs
        run: docker build -t kontiki . && docker run --rm kontiki --version

  release:
    needs: [packages, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
      # Both builds have a chart. `merge-multiple` would extract them into one file concurrently.
      - name: Merge the packages
        run: |
          mkdir release
          for dir in packages-*; do cp "$dir"/* release; done
          cd release && rm SHA256SUMS && sha256sum -- * > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --title "$GITHUB_REF_NAME" -- release/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
