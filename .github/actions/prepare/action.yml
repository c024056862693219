name: Prepare
description: Frees disk space, installs the toolchains, and restores what earlier runs have compiled.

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

    # The runner's own GCC is older. Links in /usr/local/bin come first in the path.
    - run: |
        sudo add-apt-repository --yes ppa:ubuntu-toolchain-r/test
        sudo apt-get install --yes g++-16
        sudo ln --symbolic /usr/bin/gcc-16 /usr/local/bin/cc
        sudo ln --symbolic /usr/bin/g++-16 /usr/local/bin/c++
      shell: bash

    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version

    - uses: actions/setup-go@v6
      with:
        go-version-file: crates/testing/integration_tests/go/go.mod
        cache-dependency-path: crates/testing/integration_tests/go/go.sum

    - uses: actions/setup-node@v6
      with:
        node-version-file: .node-version

    # With micromamba, xtask installs the optional linters and test programs.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none

    - uses: actions/cache@v4
      with:
        path: ~/.cache/tikv-server
        key: native-${{ inputs.cache }}-${{ hashFiles('Cargo.lock', 'xtask/src/setup/rocksdb.rs', 'xtask/src/lint.rs', 'xtask/src/test/release.rs') }}

    - uses: Swatinem/rust-cache@v2
      with:
        key: ${{ inputs.cache }}
