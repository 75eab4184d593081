#!/usr/bin/env bash
# Prints the path of a root file system for `docker import`: Debian with Python, pip, and the packages in the arguments. It is built once,
# from the machine's own source of Debian's packages, so no registry is needed. That takes root.
set -euo pipefail
cd "$(dirname "$0")/.."
folder="${CARGO_TARGET_DIR:-$PWD/target}/base-image"
packages="$(IFS=,; set -- python3 python3-pip python3-venv python-is-python3 ca-certificates "$@"; echo "$*")"
archive="$folder/$(cksum <<<"$packages" | cut -d ' ' -f 1).tar"

if [ ! -e "$archive" ]; then
  command -v debootstrap >/dev/null || { apt-get update && apt-get install --yes --no-install-recommends debootstrap; }
  # shellcheck disable=SC2016
  mirror="$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep '/debian/$' | sed -n 1p)" ||
    { echo "apt has no source of Debian's packages on this machine"; exit 1; }
  mkdir -p "$folder"
  root="$(mktemp -d -p "$folder")"
  trap 'rm -rf --one-file-system "$root"' EXIT
  chmod 755 "$root"
  debootstrap --variant=minbase --include="$packages" trixie "$root" "$mirror"
  : >"$root/etc/apt/sources.list"
  rm -rf "$root"/var/lib/apt/lists/* "$root"/var/cache/apt/archives/*.deb "$root/var/log/bootstrap.log" "$root"/usr/lib/python3*/EXTERNALLY-MANAGED
  tar -C "$root" -cf "$archive.part" .
  mv "$archive.part" "$archive"
fi >&2
echo "$archive"
