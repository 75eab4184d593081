name: prepare
description: Installs what the scripts expect in Rust's Debian image, and restores the compiled dependencies of this job.

inputs:
  cache-key:
    description: Tells the caches of the jobs in a matrix apart.
    default: ""

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        apt-get update
        apt-get install --yes --no-install-recommends python3-venv zstd
        rustup component add clippy rustfmt
        # In a container, the checkout belongs to another user.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
    - uses: actions/setup-node@v4 # for Azurite and the linter of JavaScript
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2 # for nextest, Apptainer and the linters
    # Only Cargo's files: the Python environments in target/ are too large for a cache.
    - uses: actions/cache@v4
      with:
        key: ${{ github.job }}-${{ inputs.cache-key }}-${{ hashFiles('Cargo.*', 'rust/Cargo.*', '.github/workflows/*.yml') }}
        path: |
          /usr/local/cargo/registry/cache
          /usr/local/cargo/registry/index
          target/*/build
          target/rust/debug/build
          target/released/*/bonfire
