#!/usr/bin/env bash
# Checks what the tests need, and installs what it can: as root with apt-get, and otherwise into the target folder with micromamba, npm,
# pip and Cargo. Fails if something is missing without which no test can run.
#
#   scripts/install-for-tests.sh [rust|core|all]  for the Rust tests; also for the core of the Python tests; for all tests (the default)
set -euo pipefail
cd "$(dirname "$0")/.."
target="${CARGO_TARGET_DIR:-$PWD/target}"
programs="$target/programs"
scope="${1:-all}"

has() { # PROGRAM; tests/conftest.py searches the same folders
  local folders=(/usr/sbin /usr/lib/postgresql/*/bin "$programs"/*/bin "$target/azurite/node_modules/.bin") IFS=:
  PATH="$PATH:${folders[*]}" command -v "$1" >/dev/null
}

quietly() { # COMMAND...; shows the end of its output if it fails
  local output
  output="$("$@" 2>&1)" || { tail -n 5 <<<"$output" >&2 && return 1; }
}

is_updated=
from_debian() { # PACKAGE
  [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || return 1
  echo "installing $1 with apt-get" >&2
  [ -n "$is_updated" ] || quietly apt-get update || return 1
  is_updated=1
  DEBIAN_FRONTEND=noninteractive quietly apt-get install --yes --no-install-recommends "$1"
}

from_conda() { # PACKAGE [VERSIONS]
  [ -n "$1" ] && command -v micromamba >/dev/null || return 1
  echo "installing $1 with micromamba" >&2
  rm -rf "${programs:?}/$1"
  quietly micromamba create --quiet --yes --prefix "$programs/$1" --override-channels --channel conda-forge "$1${2:-}"
}

missing=()
required() { # WHAT DEBIAN_PACKAGE CHECK...
  "${@:3}" >/dev/null 2>&1 || { [ -n "$2" ] && from_debian "$2" && "${@:3}" >/dev/null 2>&1; } || missing+=("$1${2:+ (on Debian: $2)}")
}

lacking=()
optional() { # PROGRAM DEBIAN_PACKAGE CONDA_PACKAGE
  has "$1" || { [ -n "$2" ] && from_debian "$2"; } || from_conda "$3" || lacking+=("$1 (${2:+on Debian: $2}${2:+${3:+; }}${3:+on conda-forge: $3})")
}

is_at_least() { # VERSION COMMAND...; the command prints a name and a version
  local found
  found="$("${@:2}" 2>/dev/null | awk 'NR == 1 { print $2 }')" && printf '%s\n' "$1" "$found" | sort --version-sort --check=quiet
}

rust="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
required "Rust $rust or newer, from https://rustup.rs" '' is_at_least "$rust" cargo --version
required 'a C compiler' gcc cc --version
required 'a C++ compiler' g++ c++ --version
required make make make --version
required git git git --version
required 'Python 3.11 or newer' python3 is_at_least 3.11 python3 --version
[ "$scope" = rust ] || required "Python's module venv" python3-venv python3 -c 'import ensurepip, venv'
if [ "$scope" = all ]; then
  required openssl openssl openssl version
  required perl perl perl --version
  required readelf binutils readelf --version
fi
if [ ${#missing[@]} != 0 ]; then
  printf 'the tests cannot run without:\n' >&2
  printf '  %s\n' "${missing[@]}" >&2
  exit 1
fi

nextest="$(sed -n 's/^nextest-version = { required = "\(.*\)" }/\1/p' .config/nextest.toml)"
if ! PATH="$programs/cargo-nextest/bin:$PATH" is_at_least "$nextest" cargo-nextest --version; then
  # It mostly waits for the tests, so optimising it would only take time.
  from_conda cargo-nextest ">=$nextest" ||
    CARGO_PROFILE_DEV_DEBUG=false cargo install cargo-nextest --locked --debug --force --version 0.9.143 --root "$programs/cargo-nextest"
fi

optional ip iproute2 ''
[ "$scope" = rust ] || scripts/python.sh -c ''
if [ "$scope" = all ]; then
  BONFIRE_PYTHON=package scripts/python.sh -c ''
  BONFIRE_PYTHON=tests/support/event_files scripts/python.sh -c ''
  BONFIRE_PYTHON=tests/support/grpc_client scripts/python.sh -c ''
  BONFIRE_PYTHON=tests/support/mlflow_server scripts/python.sh -c ''
  has chromium-browser || has google-chrome || optional chromium chromium ''
  optional tmux tmux tmux
  optional initdb postgresql postgresql
  optional mariadbd mariadb-server ''
  optional nats-server nats-server ''
  optional skopeo skopeo skopeo
  optional cjpeg libjpeg-turbo-progs libjpeg-turbo
  optional curl curl curl
  optional apptainer '' apptainer
  # Microsoft's emulator of Azure Storage.
  if ! has azurite-blob; then
    has npm || from_conda nodejs ">=26" || true
    has npm && echo "installing azurite with npm" >&2 &&
      PATH="$PATH:$programs/nodejs/bin" quietly npm install --prefix "$target/azurite" azurite@3.38.0 || lacking+=("azurite-blob (with npm)")
  fi
  scripts/pytorch.sh >/dev/null || lacking+=("PyTorch (scripts/pytorch.sh)")
fi
if [ ${#lacking[@]} != 0 ]; then
  printf 'these programs could not be installed, so the tests that need them cannot run:\n' >&2
  printf '  %s\n' "${lacking[@]}" >&2
fi
