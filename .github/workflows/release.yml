# Builds a tag's programs on separate machines, and signs them in a draft release: docs/reference/releases.md
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      matrix:
        include:
          - server: x86_64
            clients: linux-x86_64 windows-x86_64
          - server: aarch64
            clients: linux-aarch64 macos-aarch64
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: sudo apt-get update && sudo apt-get install --yes debootstrap python3-venv qemu-user-static rpm
      - name: Build
        env:
          SERVER: ${{ matrix.server }}
          CLIENTS: ${{ matrix.clients }}
        run: |
          targets=(--target "$SERVER")
          for platform in $CLIENTS; do targets+=(--target "client-$platform"); done
          # The training of the server needs root.
          sudo --preserve-env env "PATH=$PATH" cargo xtask dist "${targets[@]}"
          version=$(jq -r .version target/dist/release.json)
          test "v$version" = "$GITHUB_REF_NAME" || { echo "::error::Cargo.toml has the version $version"; exit 1; }
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.server }}
          path: target/dist
          if-no-files-found: error

  publish:
    needs: [test, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    # Only this job gets the key, and it builds nothing but xtask.
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: cargo build --locked --package xtask
      - uses: actions/download-artifact@v4
        with:
          path: target/parts
      - name: Sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          test -n "$RELEASE_KEY" || { echo "::error::the environment 'release' has no secret RELEASE_KEY"; exit 1; }
          key=$(mktemp)
          trap 'rm "$key"' EXIT
          printenv RELEASE_KEY >"$key"
          target/debug/xtask dist --merge target/parts/x86_64 --merge target/parts/aarch64 --key "$key"
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "See CHANGELOG.md." target/dist/*
