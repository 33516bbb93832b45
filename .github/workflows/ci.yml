name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # .ci/faults rotates its sample by commit count
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component rustfmt,clippy
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # For the Alertmanager of .ci/chart.
      - uses: actions/setup-go@v6
        with:
          go-version-file: node/tests/stack/collector/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
      # The runner is not root, so .ci/run can neither install packages nor refresh the lists that .ci/dashboards needs.
      - name: Install system packages
        run: |
          sudo apt-get update -q
          sudo .ci/install build
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fault-history
          path: target/faults/run
          if-no-files-found: ignore
