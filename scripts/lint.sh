#!/usr/bin/env bash
# Format, lints and types of Rust, Python and the workflows.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"

cargo fmt --all --check
rustfmt --check --edition 2024 patches/*/src/lib.rs
cargo clippy --workspace --all-targets --locked -- -D warnings

ruff() {
  scripts/python.sh -m ruff format --check "$@"
  scripts/python.sh -m ruff check "$@"
}
ruff tests/python tests/gpu bench/peers
ruff python examples/{pytorch,random-forest,scikit-learn,torchrun,transformers}
ruff --config tests/python/ruff.toml bench/gpu_calls.py package worker/src/executor/program/stacks
scripts/python.sh -m mypy --strict python/bonfire package worker/src/executor/program/stacks
scripts/python.sh -m mypy --strict --config-file bench/peers/mypy.ini bench/peers
MYPYPATH=tests/gpu scripts/python.sh -m mypy --strict bench/gpu_calls.py

export PATH="$PATH:$CARGO_TARGET_DIR/linters/bin"
if ! command -v actionlint >/dev/null && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$CARGO_TARGET_DIR/linters" --channel conda-forge actionlint shellcheck >&2
fi
if command -v actionlint >/dev/null; then
  actionlint .github/workflows/*.yml
else
  echo "the workflows are not checked: install actionlint or micromamba" >&2
fi
if command -v shellcheck >/dev/null; then
  shellcheck scripts/{image,lint,package}.sh
fi
