#!/usr/bin/env bash
# Runs Python with the packages of tests/python/requirements.txt, which it installs first if they are not there. BONFIRE_PYTHON names
# another folder of the repository with a requirements.txt.
set -euo pipefail
here="$(dirname "$0")/.."
requirements="$here/${BONFIRE_PYTHON:-tests/python}/requirements.txt"
home="${CARGO_TARGET_DIR:-$here/target}/python${BONFIRE_PYTHON:+-${BONFIRE_PYTHON##*/}}"
if ! cmp -s "$requirements" "$home/requirements.txt"; then
  echo "installing $requirements with pip" >&2
  rm -rf "$home"
  python3 -m venv "$home"
  # The tests import only a small part of the packages, and Python compiles that part at its first use.
  "$home/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$requirements" >&2
  cp "$requirements" "$home/"
fi
unset PYTHONDONTWRITEBYTECODE
exec "$home/bin/python" "$@"
