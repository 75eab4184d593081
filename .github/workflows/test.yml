name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # As root on Debian, the script installs the servers that the tests need. Tests of containers need namespaces of their own.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-venv npm
      - uses: mamba-org/setup-micromamba@v2 # for Apptainer
      - run: rustup component add clippy rustfmt
      - run: cargo install --locked cargo-deny@0.19.0
      - run: .ci/run
        env:
          BONFIRE_ADVISORIES: "1"

  # The build with GPUs takes half an hour on two cores, which does not fit into .ci/run.
  gpu:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-venv mesa-vulkan-drivers
      - run: scripts/soak.sh gpu-steps
        env:
          CI: "true"

  features:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy
      - run: scripts/soak.sh features
