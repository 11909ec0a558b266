name: Search

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: search, command: .ci/search 180 }
          - { name: clients, command: .ci/run clients }
    # ci.yml explains these settings.
    env:
      KES_TEST_OWN_DOCKER: "1"
      # Their sandbox needs cgroup v1, which these runners lack.
      KES_TEST_MAY_LEAVE_OUT: kubernetes,one-machine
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
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/keswick-ci/bare
            ~/.cache/keswick-ci/debug
            ~/.cache/keswick-ci/jaeger
            ~/.cache/keswick-ci/programs
            ~/.cache/keswick-ci/release
            ~/.cache/keswick-ci/released
          key: nightly-${{ matrix.name }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', '.ci/setup', 'docker-compose.yml') }}
          restore-keys: nightly-${{ matrix.name }}-${{ env.RUSTUP_TOOLCHAIN }}-
      # As root, because the script installs packages and some tests mount file systems.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ${{ matrix.command }}
