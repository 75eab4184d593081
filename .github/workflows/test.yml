# The job `lint` and the first command of `test` are .ci/run. The soaks here have builds and tests that do not fit into .ci/run.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  CI: "true" # a test that lacks a program or a permission fails

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - run: scripts/lint.sh
        env:
          BONFIRE_ADVISORIES: "1"

  test:
    strategy:
      matrix:
        command: [scripts/test.sh --all, scripts/soak.sh slow]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # As root on Debian, the script installs the servers that the tests need. Tests of containers need namespaces of their own.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - run: ${{ matrix.command }}

  gpu:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - run: apt-get install --yes --no-install-recommends mesa-vulkan-drivers
      - run: scripts/soak.sh gpu-steps

  features:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - run: scripts/soak.sh features
