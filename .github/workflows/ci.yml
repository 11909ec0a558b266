name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  suites:
    name: ${{ matrix.group }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        # The groups of `.ci/run --list`. A group leaves out `released-programs`, which builds the previous release only if it is named.
        group: [lints, rust, stores, operations, platforms, timed, released-programs]
    env:
      # The sandbox for Docker needs cgroup v1, which these runners lack. Their own engine also tests the public images.
      KES_TEST_OWN_DOCKER: "1"
      # Any other suite that a runner cannot run fails the job. This one has a job of its own.
      KES_TEST_MAY_LEAVE_OUT: released-programs
      # The version of scripts/Dockerfile. Warnings are errors, and a newer compiler can add warnings.
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The previous release is built from its commit.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # Only what takes long to build. The other folders have downloads, and root file systems that must keep their owners.
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/keswick-ci/bare
            ~/.cache/keswick-ci/debug
            ~/.cache/keswick-ci/jaeger
            ~/.cache/keswick-ci/release
            ~/.cache/keswick-ci/released
          key: ${{ matrix.group }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', '.ci/setup', 'docker-compose.yml') }}
          restore-keys: ${{ matrix.group }}-${{ env.RUSTUP_TOOLCHAIN }}-
      # As root, because the script installs packages and some tests mount file systems.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ matrix.group }}

  # The README's test command on real hardware. The suite `arm64` of the search only emulates it.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --locked

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
      - run: cargo clippy --locked -p keswick --bin kes -- -D warnings
      - run: cluster-tests/rigs/packages/quick-start.sh

  # Builds with Microsoft's tools, as a user would.
  windows:
    runs-on: windows-2025
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install $env:RUSTUP_TOOLCHAIN --profile minimal
      - run: cargo run --locked -- --version
      - run: powershell -File cluster-tests/rigs/windows/real-windows.ps1 target/debug/kes.exe
