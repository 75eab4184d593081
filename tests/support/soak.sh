# What the scripts in tests/soak share. scripts/soak.sh sources this file and then the script, in the root of the repository.
CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
export CARGO_TARGET_DIR
export BONFIRE_TEST_SECONDS="${BONFIRE_TEST_SECONDS:-0}" # these tests take as long as their settings say
export NEXTEST_PROFILE=soak
PATH="$CARGO_TARGET_DIR/programs/cargo-nextest/bin:$PATH" # where scripts/install-for-tests.sh puts nextest

# Builds the binary, unless BONFIRE_BIN names one.
use_binary() {
  [ -n "${BONFIRE_BIN:-}" ] || cargo build --locked
  export BONFIRE_BIN="${BONFIRE_BIN:-$CARGO_TARGET_DIR/debug/bonfire}"
}

# Installs PyTorch, unless BONFIRE_TORCH names an environment with tests/support/torch/requirements.txt.
use_torch() {
  BONFIRE_TORCH="$(scripts/pytorch.sh)"
  export BONFIRE_TORCH
}

# Installs the engine that BONFIRE_CONTAINER_ENGINE names, if any.
use_container_engine() {
  case "${BONFIRE_CONTAINER_ENGINE:-}" in
  podman) { command -v podman && command -v runc; } >/dev/null || from_debian podman runc ;;
  docker) PATH="$PATH:/usr/sbin" command -v dockerd >/dev/null || from_debian docker.io ;;
  esac
}

from_debian() { apt-get update && apt-get install --yes --no-install-recommends "$@"; } >&2

pytest() { scripts/python.sh -m pytest -m 'not released' "$@"; }

# The same packages as in scripts/test.sh. With others, Cargo would enable other features and build the tensor crates again.
nextest() { cargo nextest run --workspace --locked --no-capture "$@"; }

# Runs tests of the state machines in an optimised build, which pays for thousands of seeds.
simulate() { cargo nextest run --cargo-profile simulation --package bonfire-sim --package bonfire-domain --locked --no-capture "$@"; }
