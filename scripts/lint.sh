#!/usr/bin/env bash
# Format, lints and types of Rust, Python, JavaScript and the workflows; the dependencies, as deny.toml says; the site of the manual.
# BONFIRE_ADVISORIES=1 also downloads the RustSec database, and checks for its advisories.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"

cargo fmt --all --check
rustfmt --check --edition 2024 patches/*/src/lib.rs crates/linux-only/src/lib.rs examples/tch/src/main.rs
(cd rust && cargo fmt --check)

ruff() {
  scripts/python.sh -m ruff format --check "$@"
  scripts/python.sh -m ruff check "$@"
}
exported=crates/serving/src/model/hugging_face/pooled.py
for_programs=(crates/launch/python/*.py crates/program/src/start/environment)
ruff tests bench/peers python examples/{fsdp,grpc,large-dataset,notebook,pipeline,pytorch,random-forest,scikit-learn,torchrun,transformers,wandb}
ruff --config tests/pyproject.toml crates/engine/tests/autocast examples/spark bench/{burn_exchange,burn_trials,gpu_calls,hook,latency,mlflow_sending,pretrained,store,workers}.py package "${for_programs[@]}" "$exported"
scripts/python.sh -m mypy --strict python/bonfire package "${for_programs[@]}"
scripts/python.sh -m mypy --strict --ignore-missing-imports examples/fsdp examples/grpc examples/pipeline "$exported"
MYPYPATH=python scripts/python.sh -m mypy --strict --ignore-missing-imports examples/wandb
scripts/python.sh -m mypy --strict --config-file bench/peers/mypy.ini bench/peers
MYPYPATH=tests scripts/python.sh -m mypy --strict bench/gpu_calls.py
MYPYPATH=tests scripts/python.sh -m mypy --strict bench/{burn_exchange,burn_trials,hook,latency,mlflow_sending,store,workers}.py
MYPYPATH=tests/soak/pretrained scripts/python.sh -m mypy --strict --config-file bench/peers/mypy.ini bench/pretrained.py

# The C and C++ of the emulator. The package has no __main__.
BONFIRE_PYTHON=scripts/clang-format scripts/python.sh -c 'import clang_format; clang_format.clang_format()' \
  --dry-run -Werror tests/support/stand_in/cuda/{*.c,{.,*}/*.{cpp,h}}

scripts/site.sh
ruff --config tests/pyproject.toml scripts/site
scripts/python.sh -m mypy --strict --python-executable "$CARGO_TARGET_DIR/python-site/bin/python" scripts/site

oxlint="$CARGO_TARGET_DIR/oxlint-1.101.0"
if [ ! -d "$oxlint" ] && command -v npm >/dev/null; then
  npm install --silent --prefix "$oxlint" oxlint@1.101.0 >&2
fi
if [ -d "$oxlint" ]; then
  "$oxlint/node_modules/.bin/oxlint" --deny-warnings coordinator/src
else
  echo "the JavaScript is not checked: install npm" >&2
fi

export PATH="$PATH:$CARGO_TARGET_DIR/linters/bin"
if ! command -v actionlint >/dev/null && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$CARGO_TARGET_DIR/linters" --channel conda-forge actionlint shellcheck >&2
fi
deny_version=0.19.0
deny_folder="$CARGO_TARGET_DIR/cargo-deny-$deny_version"
if [ ! -x "$deny_folder/bin/cargo-deny" ] && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$deny_folder" --channel conda-forge "cargo-deny=$deny_version" >&2
fi
export PATH="$deny_folder/bin:$PATH"
if command -v cargo-deny >/dev/null; then
  # Entries of deny.toml that are no longer needed are warnings. The licence of webpki is clarified there.
  cargo-deny --workspace --locked check --deny warnings --allow no-license-field bans licenses sources
  [ -z "${BONFIRE_ADVISORIES:-}" ] || cargo-deny --workspace --locked check advisories
else
  echo "the dependencies are not checked: install cargo-deny $deny_version or micromamba" >&2
fi
if command -v actionlint >/dev/null; then
  actionlint .github/workflows/*.yml
else
  echo "the workflows are not checked: install actionlint or micromamba" >&2
fi
if command -v shellcheck >/dev/null; then
  shellcheck .ci/run scripts/{image,install-for-tests,lint,package,rust-crates,site,test}.sh
  shellcheck --external-sources --shell bash --severity warning scripts/*.sh tests/support/soak.sh tests/soak/*/run.sh
fi

# `scripts/soak.sh features` checks the other sets of features.
if [ "${RUSTC_WORKSPACE_WRAPPER:-}" = clippy-driver ]; then
  CLIPPY_ARGS=-Dwarnings cargo build --workspace --all-targets --locked # the tests of .ci/run use this build
else
  cargo clippy --workspace --all-targets --locked -- -D warnings
fi
scripts/rust-crates.sh build --all-targets
