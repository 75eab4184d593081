#!/usr/bin/env bash
# Runs Python with the packages of tests/python/requirements.txt, which it installs first if they are not there. BONFIRE_PYTHON_TESTS names
# another folder in tests.
set -euo pipefail
here="$(dirname "$0")/.."
tests="${BONFIRE_PYTHON_TESTS:-python}"
requirements="$here/tests/$tests/requirements.txt"
home="${CARGO_TARGET_DIR:-$here/target}/python${BONFIRE_PYTHON_TESTS:+-$tests}"
if ! cmp -s "$requirements" "$home/requirements.txt"; then
  rm -rf "$home"
  python3 -m venv "$home"
  "$home/bin/pip" install --quiet --disable-pip-version-check --requirement "$requirements" >&2
  cp "$requirements" "$home/"
fi
exec "$home/bin/python" "$@"
