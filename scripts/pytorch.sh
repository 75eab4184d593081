#!/usr/bin/env bash
# Prints the folder of a Python environment with tests/support/torch/requirements.txt: PyTorch, transformers and Lightning. Installs it first if it is
# not there (3 GB). BONFIRE_TORCH may name another environment with these packages.
set -euo pipefail
here="$(cd "$(dirname "$0")/.." && pwd)"
requirements="$here/tests/support/torch/requirements.txt"
home="${CARGO_TARGET_DIR:-$here/target}/torch"
if [ "${BONFIRE_TORCH:-$home}" = "$home" ] && ! cmp -s "$requirements" "$home/requirements.txt"; then
  echo "installing PyTorch with pip (3 GB)" >&2
  python3 -m venv "$home"
  # The tests would take a half-installed environment for a whole one.
  "$home/bin/pip" install --quiet --disable-pip-version-check --no-deps --no-compile --requirement "$requirements" >&2 ||
    { rm -rf "$home" && exit 1; }
  cp "$requirements" "$home/"
fi
echo "${BONFIRE_TORCH:-$home}"
