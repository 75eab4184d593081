#!/usr/bin/env bash
# Builds and runs all tests; scripts/lint.sh has the other checks. One build profile for the tests and for the binary they spawn.
#
#   scripts/test.sh -p CRATE [ARGUMENTS]  builds and runs only the tests of this crate; --lib or --test NAME chooses some of them
#   scripts/test.sh ARGUMENTS             builds everything, and runs the Rust tests that nextest chooses with these arguments
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
export BONFIRE_BIN="$CARGO_TARGET_DIR/debug/bonfire"

nextest_version=0.9.143 # also in .config/nextest.toml
if [[ "$(cargo nextest --version 2>/dev/null)" != "cargo-nextest $nextest_version "* ]]; then
  cargo install cargo-nextest --locked --version "$nextest_version" --root "$CARGO_TARGET_DIR/nextest"
  export PATH="$CARGO_TARGET_DIR/nextest/bin:$PATH"
fi
# With other packages, Cargo would enable other features and build the tensor crates again. custom-model needs all, and has no tests.
if [ "${1:-}" = -p ] && [ "${2:-}" != cluster-tests ]; then
  exec cargo-nextest nextest run --locked -p custom-model "$@"
fi
cargo build --workspace --bins --tests --locked
cargo-nextest nextest run --workspace --locked "$@"
[ $# = 0 ] || exit 0 # with arguments, only the chosen Rust tests run

# Some tests need Chromium, PostgreSQL, MariaDB, NATS, skopeo, Apptainer and Mesa's software GPU driver. Tests whose program is missing
# and cannot be installed are skipped; with CI=true they fail, unless tests/may-skip.txt names them.
install() { # PROGRAM PACKAGE
  if ! compgen -G "$1" >/dev/null && command -v apt-get >/dev/null && [ "$(id -u)" = 0 ]; then
    { apt-get update && apt-get install --yes --no-install-recommends "$2"; } >/dev/null 2>&1 || echo "$2 cannot be installed" >&2
  fi
}
install /usr/bin/chromium chromium
install '/usr/lib/postgresql/*/bin/initdb' postgresql
install /usr/sbin/mariadbd mariadb-server
install '/usr/*bin/nats-server' nats-server
install /usr/bin/skopeo skopeo
install /usr/bin/cjpeg libjpeg-turbo-progs
install '/usr/share/vulkan/icd.d/lvp*' mesa-vulkan-drivers

# Microsoft's emulator of Azure Storage.
azurite="$CARGO_TARGET_DIR/azurite"
if [ ! -d "$azurite" ] && command -v npm >/dev/null; then
  npm install --silent --prefix "$azurite" azurite@3.35.0 >/dev/null || echo "azurite cannot be installed" >&2
fi

if [ ! -d "$CARGO_TARGET_DIR/apptainer" ] && ! command -v apptainer >/dev/null && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$CARGO_TARGET_DIR/apptainer" --channel conda-forge apptainer >&2 ||
    echo "apptainer cannot be installed" >&2
fi

BONFIRE_TORCH="$(scripts/pytorch.sh)" || echo "PyTorch cannot be installed" >&2
export BONFIRE_TORCH

# Without a cache of bytecode, each program that imports PyTorch would compile it again.
unset PYTHONDONTWRITEBYTECODE
# The tests wait about half of their time. Each file stays in one process, because its tests share fleets and servers.
scripts/python.sh -m pytest --quiet --numprocesses $((2 * $(nproc))) --maxprocesses 8 --dist loadfile --no-loadscope-reorder \
  -o pythonpath=tests/python -o tmp_path_retention_policy=failed tests/histories tests/python
