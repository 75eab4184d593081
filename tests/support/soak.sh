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
simulate() {
  cargo nextest run --cargo-profile simulation --package bonfire-sim --package bonfire-domain --locked --success-output immediate "$@"
}

# Runs COMMAND, unless an earlier `scripts/soak.sh release` has seen STEP pass on the same code.
once() { # STEP COMMAND...
  local record="${BONFIRE_SOAK_RECORD:+$BONFIRE_SOAK_RECORD/$1.passed}"
  if [ -f "$record" ]; then
    echo "$1 has already passed on this code"
    return
  fi
  "${@:2}" || return
  [ -z "$record" ] || touch "$record"
}

# Runs COMMAND for blocks of the seeds in BONFIRE_SIM_SEEDS, with one block on each core. A block has at most 500 seeds, so that an
# interruption loses little.
for_blocks_of_seeds() { # NAME COMMAND...
  [[ "$BONFIRE_SIM_SEEDS" =~ ^([0-9]+)\.\.([0-9]+)$ ]] && ((BASH_REMATCH[1] < BASH_REMATCH[2])) ||
    { echo "BONFIRE_SIM_SEEDS is $BONFIRE_SIM_SEEDS; write a range such as 0..400" >&2 && return 2; }
  local first="${BASH_REMATCH[1]}" end="${BASH_REMATCH[2]}" cores size start
  cores="$(nproc)"
  size=$(((end - first + cores - 1) / cores))
  size=$((size > 500 ? 500 : size))

  export -f once simulate
  for ((start = first; start < end; start += size)); do
    echo "$start..$((start + size > end ? end : start + size))"
  done | xargs --max-procs "$cores" -I '{}' env BONFIRE_SIM_SEEDS='{}' bash -c 'once "$@"' - "$1-{}" "${@:2}"
}
