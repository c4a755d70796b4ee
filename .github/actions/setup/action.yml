name: Set up
description: Installs Rust, Node.js and micromamba, and restores the caches, for the scripts in .ci

inputs:
  cache:
    description: The name of the caches, which jobs with the same builds share
    required: true

runs:
  using: composite
  steps:
    # The scripts install Redis 8, Valkey, Helm, cargo-deny and cargo-machete with it.
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - shell: bash
      run: |
        # Lints and instruction counts change with the compiler.
        rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
        rustup default 1.100.1
        # Without micromamba on the PATH, the tests against these programs would be skipped.
        micromamba --version
        # Ubuntu packages Chromium only as a snap.
        echo CHROMIUM=/usr/bin/google-chrome >>"$GITHUB_ENV"
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        cache-on-failure: true
    - name: Cache the previous release's binary and the client libraries
      uses: actions/cache@v5
      with:
        path: |
          ~/.cache/kontiki
          ~/.cache/pip
          ~/.npm
        key: programs-${{ inputs.cache }}-${{ hashFiles('xtask/src/released/mod.rs', 'tests/**/requirements.txt', 'tests/**/package-lock.json') }}
        restore-keys: programs-${{ inputs.cache }}-
