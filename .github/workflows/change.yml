# The checks for each change. All logic belongs in the scripts in .ci, which also run on a developer's machine.
name: change

on:
  push:
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # Without the history, the checks against earlier releases are skipped.
          fetch-depth: 0
      - run: .ci/prepare-ubuntu
      - run: .ci/run

  readme:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, windows-latest]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: .ci/install-rust
        shell: bash
      - run: cargo run
      - run: cargo test --no-fail-fast

  portability:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { check: wasm, runner: ubuntu-latest }
          # The build script of `ring` needs a C compiler for the target.
          - { check: windows, runner: windows-latest }
          - { check: macos, runner: macos-latest }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: .ci/install-rust
        shell: bash
      - run: .ci/portability ${{ matrix.check }}
        shell: bash
