#!/usr/bin/env bash
# Builds a tar.gz and a wheel for this machine's architecture into dist/, with their checksums. The binary has CPU, Vulkan, CUDA and all
# connectors, and needs glibc 2.28. The build needs Python 3.11 or newer, binutils, make and perl.
#
#   scripts/package.sh                  builds and packs
#   scripts/package.sh BINARY [FOLDER]  packs a binary that is already built, into FOLDER instead of dist/
set -euo pipefail
fail() {
  echo "package.sh: $*" >&2
  exit 1
}
[ $# = 0 ] || [[ -f "$1" && -x "$1" && $# -le 2 ]] || fail "$1 is no program; usage: scripts/package.sh [BINARY [FOLDER]]"
binary="${1:+$(realpath "$1")}"
dist="$(realpath -m "${2:-$(dirname "$0")/../dist}")"
cd "$(dirname "$0")/.."
CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
export CARGO_TARGET_DIR
for program in cargo python3 readelf strip make perl; do
  command -v "$program" >/dev/null || fail "$program is missing; install it first"
done
tools="$(BONFIRE_PYTHON=package scripts/python.sh -c 'import sys; print(sys.prefix)')"
export PATH="$tools/bin:$PATH"

glibc=2.28
features=cuda,kafka-tls
architecture="$(uname -m)"
target="$architecture-unknown-linux-gnu"
if [ $# = 0 ]; then
  # Zig compiles the C libraries and links against the symbols of an old glibc.
  cargo zigbuild --locked --release --package bonfire --features "$features" --target "$target.$glibc"
  binary="$CARGO_TARGET_DIR/$target/release/bonfire"
fi

# The drivers of GPUs are loaded when they are used, so the binary may only link to the libraries that every Linux has.
needed="$(readelf --version-info "$binary" | grep -oP 'Name: GLIBC_\K[0-9.]+' | sort -V | tail -1)" || fail "$binary is no Linux binary"
libraries="$(readelf --dynamic "$binary" | grep -oP 'NEEDED.*\[\K[^]]+' | grep -vP '^(lib(c|m|dl|rt|util|pthread|gcc_s)\.so|ld-linux)' || true)"
if [ -z "$libraries" ] && printf '%s\n' "$needed" "$glibc" | sort -V -C; then
  platform="manylinux_${glibc/./_}_$architecture"
else
  [ $# != 0 ] || fail "the binary needs glibc $needed${libraries:+ and $libraries}, but may only need glibc $glibc"
  echo "these packages are only for machines like this one: the binary needs glibc $needed${libraries:+ and $libraries}" >&2
  platform="linux_$architecture"
fi

# One folder for each checkout, so that a killed run leaves nothing that the next one does not delete.
work="$CARGO_TARGET_DIR/packing"
exec 3>"$work.lock" && flock 3
rm -rf "$work"
trap 'rm -rf "$work"' EXIT
version="$("$binary" --version | cut -d ' ' -f 2)"
name="bonfire-$version-linux-$architecture"
mkdir -p "$work/$name/"{completions,licences} "$work/wheel" "$work/dist"

archive="$work/$name"
strip -o "$archive/bonfire" "$binary"
"$binary" completions bash >"$archive/completions/bonfire.bash"
"$binary" completions zsh >"$archive/completions/_bonfire"
"$binary" completions fish >"$archive/completions/bonfire.fish"
cp README.md "$archive"
cp LICENSE-APACHE LICENSE-MIT crates/search/NOTICE "$archive/licences"
cp coordinator/src/api/pages/uplot.LICENSE "$archive/licences"
cp configs/data/README.md "$archive/licences/DATA.md" # the binary contains the digits
python package/licences.py "$features" "$target" >"$archive/licences/DEPENDENCIES.txt"
tar --create --gzip --sort=name --owner=0 --group=0 --file "$work/dist/$name.tar.gz" --directory "$work" "$name"

# maturin writes the metadata, as it does for `pip install ./python`.
information="$(cd python && maturin pep517 write-dist-info --metadata-directory "$work/wheel" | tail -1)"
sed -i "s/^Tag: .*/Tag: py3-none-$platform/" "$work/wheel/$information/WHEEL"
cp -r "$archive/licences" "$work/wheel/$information/licenses"
install -D "$archive/bonfire" "$work/wheel/${information%.dist-info}.data/scripts/bonfire"
tar --create --exclude=__pycache__ --directory python bonfire | tar --extract --directory "$work/wheel"
wheel pack "$work/wheel" --dest-dir "$work/dist" >&2

(cd "$work/dist" && sha256sum bonfire* >"$name.sha256")
mkdir -p "$dist"
# With the packages of an earlier build, `pip install dist/*.whl` would find two wheels.
rm -f "$dist"/bonfire{,_train}-*"$architecture".{tar.gz,whl,sha256}
for file in "$work"/dist/*; do
  mv "$file" "$dist"
  echo "$dist/${file##*/}"
done
