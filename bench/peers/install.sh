#!/usr/bin/env bash
# install.sh NAME: installs something that a benchmark needs, unless it is there, and prints the path of its program.
# NAME is ceph, etcd, fortunes, h2load, wrk, weed, rclone, or a file in requirements/ without .txt. For such a file, the program is the Python of an
# environment with its packages.
set -euo pipefail
here="$(dirname "$0")"
name="${1:?usage: install.sh NAME}"
home="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$here/../../target}/peers/$name")"

fail() {
  echo "$name cannot be installed: $1" >&2
  exit 1
}

has_apt_as_root() { command -v apt-get >/dev/null && [ "$(id -u)" = 0 ]; }

install_package() { # DEBIAN_PACKAGE
  if ! command -v "$name" >/dev/null && has_apt_as_root; then
    echo "  installing $1 with apt-get" >&2
    { apt-get update && apt-get install --yes --no-install-recommends "$1"; } >/dev/null || true
  fi
  command -v "$name" || fail "put it on PATH; Debian and Ubuntu have it in the package $1"
}

# The package is only unpacked, because installing it would start a service.
unpack_etcd() {
  command -v etcd && return
  if [ ! -x "$home/usr/bin/etcd" ]; then
    echo "  unpacking etcd-server in $home" >&2
    rm -rf "$home"
    mkdir -p "$home"
    if has_apt_as_root; then apt-get update >/dev/null || true; fi
    (cd "$home" && apt-get download etcd-server && dpkg --extract etcd-server_*.deb .) >/dev/null ||
      fail "put it on PATH; Debian and Ubuntu have it in the package etcd-server"
  fi
  echo "$home/usr/bin/etcd"
}

# Likewise, with the packages that they need and the machine lacks.
unpack_ceph() {
  local packages=(radosgw ceph-mon ceph-osd ceph-base ceph-common)
  if [ ! -x "$home/usr/bin/radosgw" ]; then
    echo "  unpacking Ceph in $home" >&2
    rm -rf "$home" "$home.new"
    mkdir -p "$home.new"
    if has_apt_as_root; then apt-get update >/dev/null || true; fi
    (
      cd "$home.new" &&
        apt-get install --simulate --no-install-recommends "${packages[@]}" | awk '$1 == "Inst" { print $2 }' |
        xargs apt-get download "${packages[@]}" &&
        find . -maxdepth 1 -name '*.deb' -print0 | xargs -0 -I PACKAGE dpkg --extract PACKAGE . && rm ./*.deb
    ) >/dev/null || fail "it needs the packages ${packages[*]} of Debian or Ubuntu"
    mv "$home.new" "$home"
  fi
  echo "$home/usr/bin/radosgw"
}

# Only the texts are needed.
install_fortunes() {
  local texts=/usr/share/games/fortunes
  if [ ! -f "$texts/law" ] && has_apt_as_root; then
    { apt-get update && apt-get install --yes --no-install-recommends fortunes; } >/dev/null || true
  fi
  [ -f "$texts/law" ] || fail "Debian and Ubuntu have it in the package fortunes"
  echo "$texts"
}

install_from_conda() { # PACKAGE
  command -v "$name" && return
  [ -x "$home/bin/$name" ] || micromamba create --quiet --yes --prefix "$home" --channel conda-forge "$1" >&2 ||
    fail "put it or micromamba on PATH; conda-forge has it in the package $1"
  echo "$home/bin/$name"
}

create_environment() {
  local requirements="$here/requirements/$name.txt"
  [ -f "$requirements" ] || fail "$requirements does not exist"
  if ! cmp -s "$requirements" "$home/requirements.txt"; then
    echo "  installing $requirements in $home" >&2
    rm -rf "$home"
    python3 -m venv "$home" >&2 || fail "it needs python3, version 3.11 or newer, with the module venv"
    "$home/bin/pip" install --quiet --disable-pip-version-check --requirement "$requirements" >&2 ||
      fail "pip failed on $requirements, whose versions are known to work with Python 3.11 on x86-64 Linux"
    cp "$requirements" "$home/requirements.txt"
  fi
  echo "$home/bin/python"
}

# Prints a folder for PYTHONPATH, which adds these packages to the environment of scripts/pytorch.sh.
install_beside_pytorch() {
  local requirements="$here/requirements/$name.txt"
  if ! cmp -s "$requirements" "$home/requirements.txt"; then
    echo "  installing $requirements in $home" >&2
    rm -rf "$home"
    "$("$here/../../scripts/pytorch.sh")/bin/pip" install --quiet --disable-pip-version-check --no-deps --target "$home" \
      --requirement "$requirements" >&2 || fail "pip failed on $requirements"
    cp "$requirements" "$home/requirements.txt"
  fi
  echo "$home"
}

case "$name" in
  reader) install_beside_pytorch ;;
  ceph) unpack_ceph ;;
  etcd) unpack_etcd ;;
  fortunes) install_fortunes ;;
  h2load) install_package nghttp2-client ;;
  wrk) install_package wrk ;;
  weed) install_from_conda seaweedfs ;;
  rclone) install_from_conda rclone ;;
  *) create_environment ;;
esac
