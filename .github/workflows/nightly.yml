name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # Must match the compiler in node/query/cost.txt, or instruction count regressions are ignored.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade test builds the last release tag
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # For .ci/stack. The runner has Maven.
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-go@v6
        with:
          go-version-file: node/tests/stack/collector/go.mod
          cache-dependency-path: node/tests/stack/*/go.sum
      - run: sudo apt-get update -q && sudo .ci/install build c++ browser valgrind
      - run: .ci/long

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/install cargo-deny
      - run: PATH="$PWD/target/tools/bin:$PATH" cargo-deny --locked check advisories
