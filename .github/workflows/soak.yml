# Runs the soaks that guard the state machines, the promises to released versions, and CUDA.
name: soak

on:
  schedule:
    - cron: "17 3 * * 0" # on Sundays
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    strategy:
      fail-fast: false
      matrix:
        name: [seeds, upgrade, cuda]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # `upgrade` builds released versions from the history
      - uses: ./.github/actions/prepare
        with:
          cache-key: ${{ matrix.name }}
      - run: scripts/install-for-tests.sh rust
      - run: scripts/soak.sh ${{ matrix.name }}
        env:
          CI: "true" # a test that lacks a program or a permission fails
