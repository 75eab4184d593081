#!/usr/bin/env bash
# Builds the container image bonfire:VERSION from the wheel that scripts/package.sh has put into dist/, and saves it there for
# `docker load`. It needs Docker.
set -euo pipefail
cd "$(dirname "$0")/../dist"
architecture="$(uname -m)"
wheel="$(compgen -G "bonfire_train-*$architecture.whl")" || { echo "image.sh: no wheel in dist/; run scripts/package.sh first" >&2; exit 1; }
version="$(cut -d - -f 2 <<<"$wheel")"
name="bonfire-$version-image-$architecture"

docker build --file ../package/Dockerfile --build-arg "WHEEL=$wheel" --tag "bonfire:$version" .
docker save "bonfire:$version" | gzip >"$name.tar.gz"
sha256sum "$name.tar.gz" >"$name.sha256"
