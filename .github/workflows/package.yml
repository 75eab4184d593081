# Builds the packages of a tagged version, and keeps them as artifacts of the run. It publishes nothing.
name: package

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: scripts/package.sh
      - run: scripts/image.sh
      - uses: actions/upload-artifact@v4
        with:
          name: bonfire-${{ runner.arch }}
          path: dist
          if-no-files-found: error
