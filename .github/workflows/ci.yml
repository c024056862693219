# The checks of `.ci/run` for every change, with the tests in shards, and all tests every night.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # tidy compares with the parent commit.
          fetch-depth: 2
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cache: checks
      - run: cargo --locked xtask ci --no-tests

  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cache: gate-${{ matrix.shard }}
      - run: cargo --locked xtask test --ci --shard ${{ matrix.shard }}/${{ strategy.job-total }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: gate-${{ matrix.shard }}-logs
          path: |
            target/test-logs
            target/test-data/**/*.log
            /dev/shm/tikv-test-data-*/**/*.log

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cache: full
      # The tests of full and slow disks mount file systems, which only root may do.
      - run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo --locked xtask test --ci --full
      - if: always()
        run: sudo chown --recursive "$USER" target ~/.cache ~/.cargo
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: full-logs
          path: |
            target/test-logs
            target/test-data/**/*.log
