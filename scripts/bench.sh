#!/usr/bin/env bash
# Benchmarks: scripts/bench.sh [GROUP [ID ...]]. Prints one JSON object per line. The scripts of the programs that bonfire is compared with
# are in bench/peers and in the folder peers of $BONFIRE_SHARED (default ../shared).
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
export BONFIRE_BIN="$CARGO_TARGET_DIR/release/bonfire"

if [ "${1:-}" = gpu ]; then
  # These figures are counts, so they need no optimised build. Further arguments are settings, such as train.precision=f16.
  . scripts/gpu-build.sh
  PYTHONPATH=tests/gpu exec scripts/python.sh bench/gpu_calls.py "${@:2}"
fi

cargo build --release --locked --package bonfire --package bonfire-bench --package bonfire-engine --bins >&2
exec "$CARGO_TARGET_DIR/release/bonfire-bench" "$@"
