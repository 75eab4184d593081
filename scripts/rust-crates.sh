#!/usr/bin/env bash
# Runs Cargo on the workspace in rust/, which has the crates for users' programs, and examples/burn.
#
#   scripts/rust-crates.sh build|test [ARGUMENTS]  builds into target/rust
set -euo pipefail
cd "$(dirname "$0")/.."
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")/rust"
# Clippy is the compiler of these crates, because a run of its own would check all of burn a second time.
if clippy-driver --version >/dev/null 2>&1; then
  export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings
fi
cd rust
exec cargo "${1:?build or test}" --workspace --locked --target-dir "$target" "${@:2}"
