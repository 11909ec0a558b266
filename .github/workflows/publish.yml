# Pushes the image, the chart and the Homebrew formula when a person publishes the draft of release.yml.
name: Publish

on:
  release:
    types: [published]

permissions:
  contents: read

jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - run: sudo apt-get update && sudo apt-get install -y minisign skopeo
      - run: gh release download "$GITHUB_REF_NAME" --dir target/dist
        env:
          GH_TOKEN: ${{ github.token }}
      # A draft keeps its files when its tag is moved.
      - run: |
          if ! grep -q "^Commit $(git rev-parse HEAD) " target/dist/RELEASE-NOTES.md; then
            echo "::error::The files of this release were not built from the commit of $GITHUB_REF_NAME."
            exit 1
          fi
      # As root, because the script creates a mount namespace.
      - run: |
          : "${GH_TOKEN:?the secret HOMEBREW_TAP_TOKEN is not set: see scripts/README.md}"
          gh auth setup-git
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" scripts/release/publish.sh "$GITHUB_REF_NAME" target/dist
        env:
          MINISIGN_PUBLIC_KEY: ${{ vars.MINISIGN_PUBLIC_KEY }}
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
          HOMEBREW_TAP: ${{ vars.HOMEBREW_TAP }}
          GH_TOKEN: ${{ secrets.HOMEBREW_TAP_TOKEN }}
