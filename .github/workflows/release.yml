# Turns a tag into a signed draft release. scripts/README.md describes the steps and the settings.
name: Release

on:
  push:
    tags: ["v*"]
  # These runs make no draft. They detect that Debian has replaced a pinned package.
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The version of scripts/Dockerfile.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The release notes list the commits since the previous tag.
          fetch-depth: 0
      - if: github.event_name == 'push'
        run: scripts/release/check-tag.sh "$GITHUB_REF_NAME"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends debian-archive-keyring python3-venv
      # As root, because the scripts create mount namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" scripts/release.sh
        env:
          MAINTAINER: ${{ vars.MAINTAINER }}
      - uses: actions/upload-artifact@v4
        with:
          name: linux
          path: target/dist
          if-no-files-found: error
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run packages

  # Tests the programs of the archives, and upgrades clusters of the previous release to them.
  upgrade:
    needs: linux
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The previous release is built from its commit.
          fetch-depth: 0
      - run: |
          tag=$(git describe --tags --abbrev=0 --match 'v*' HEAD^) || exit 0
          if [ ! -d "cluster-tests/rigs/compatibility/releases/${tag#v}" ]; then
            echo "::error::Add the last release, $tag, to cluster-tests/rigs/compatibility/releases: see the README there."
            exit 1
          fi
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/download-artifact@v5
        with:
          name: linux
          path: target/dist
      - run: for arch in amd64 arm64; do mkdir target/$arch && tar -xf target/dist/*-linux-$arch.tar.gz -C target/$arch --strip-components=1; done
      # The command fails if it has to leave out a named suite.
      - run: >-
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" KES_TEST_PROGRAM=target/amd64/kes
          .ci/run released-data released-programs minio-starts arm64=target/arm64/kes

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: scripts/release/macos.sh target/dist
      - run: cluster-tests/rigs/packages/quick-start.sh target/dist/*.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/dist
          if-no-files-found: error

  wine:
    needs: linux
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends gcc-mingw-w64-x86-64-win32
      - run: scripts/release/windows.sh target/windows
      - uses: actions/upload-artifact@v4
        with:
          name: windows
          path: target/windows
          if-no-files-found: error
      - uses: actions/download-artifact@v5
        with:
          name: linux
          path: target/dist
      - run: unzip -j target/windows/*.zip '*/kes.exe' -d target/amd64 && tar -xf target/dist/*-linux-amd64.tar.gz -C target/amd64 --strip-components=1
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" KES_TEST_PROGRAM=target/amd64/kes .ci/run windows=target/amd64/kes.exe

  # Tests the program of the archive, with what Wine hides.
  windows:
    needs: wine
    runs-on: windows-2025
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: windows
          path: target/dist
      - run: Expand-Archive target/dist/*.zip target/unpacked
      - run: powershell -File cluster-tests/rigs/windows/real-windows.ps1 (Resolve-Path target/unpacked/*/kes.exe).Path

  # Only this job has the secret key. It builds nothing, so no dependency's build script can read the key.
  draft:
    if: github.event_name == 'push'
    needs: [linux, macos, upgrade, windows]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: target/dist
          merge-multiple: true
      - run: sudo apt-get update && sudo apt-get install -y minisign
      - run: scripts/release/sign.sh target/dist
        env:
          MINISIGN_SECRET_KEY: ${{ secrets.MINISIGN_SECRET_KEY }}
          MINISIGN_PASSWORD: ${{ secrets.MINISIGN_PASSWORD }}
          MINISIGN_PUBLIC_KEY: ${{ vars.MINISIGN_PUBLIC_KEY }}
      # GitHub accepts several drafts for one tag, and they look alike.
      - run: |
          if gh release view "$GITHUB_REF_NAME" >/dev/null; then
            echo "::error::$GITHUB_REF_NAME already has a release or a draft. To replace it, delete it and run this job again."
            exit 1
          fi
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Keswick ${GITHUB_REF_NAME#v}" \
            --notes-file target/dist/RELEASE-NOTES.md target/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
