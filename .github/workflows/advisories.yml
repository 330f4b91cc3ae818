name: Advisories

on:
  schedule:
    - cron: "17 4 * * *"
  pull_request:
    paths: [Cargo.lock, deny.toml, front/dashboard/web/package-lock.json]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  crates:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: cargo xtask deny
      - run: cargo xtask deny advisories

  dashboard:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: npm audit --omit=dev --prefix front/dashboard/web
