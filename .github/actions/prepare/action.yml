name: Prepare
description: Frees disk space, installs the toolchain, and restores what earlier runs have compiled.

inputs:
  cache:
    description: Tells the caches of jobs with different builds apart.
    required: true

runs:
  using: composite
  steps:
    # A hosted runner guarantees less space than the build and the cluster tests need.
    - if: runner.environment == 'github-hosted'
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      shell: bash

    - run: rustup toolchain install
      shell: bash

    # With micromamba, xtask installs the optional linters and test programs.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none

    - uses: actions/cache@v4
      with:
        path: ~/.cache/tikv-server
        key: native-${{ inputs.cache }}-${{ hashFiles('Cargo.lock', 'xtask/src/setup/rocksdb.rs', 'xtask/src/lint.rs') }}

    - uses: Swatinem/rust-cache@v2
      with:
        key: ${{ inputs.cache }}
