# The binary for 64-bit ARM under qemu-user: the kernels, and a sweep with a resume.
# Builds the binary on an x86 machine, and installs Debian's packages.
target=aarch64-unknown-linux-gnu
command -v aarch64-linux-gnu-gcc >/dev/null && command -v qemu-aarch64 >/dev/null ||
  { apt-get update && apt-get install --yes --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user; } >&2

# One command, so that the binary and the tests share their features, and the tensor crates are built once.
build=(--locked --target "$target" --package bonfire --package bonfire-engine --bin bonfire --tests --keep-going)
if [ ! -d "$(rustc --print target-libdir --target "$target")" ]; then
  # Without `rustup target add`, the standard library is compiled from its source, and optimised like the one of rustup.
  version="$(rustc --version | cut -d' ' -f2)"
  source="$CARGO_TARGET_DIR/arm/rust-src"
  [ -d "$source" ] || micromamba create --quiet --yes --prefix "$source" --channel conda-forge --no-deps "rust-src=$version" >&2
  export RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT="$source/lib/rustlib/src/rust/library"
  build+=(-Zbuild-std)
  for crate in core alloc std compiler_builtins; do build+=(--config "profile.dev.package.$crate.opt-level=2"); done
fi
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_INCREMENTAL=0
export CC=aarch64-linux-gnu-gcc AR=aarch64-linux-gnu-ar HOST_CC=cc HOST_AR=ar # the build of librdkafka reads only CC and AR
mkdir -p "$CARGO_TARGET_DIR/arm"
cargo build "${build[@]}" --message-format json-render-diagnostics >"$CARGO_TARGET_DIR/arm/built.json"
unset CC AR
BONFIRE_ARM_BUILT="$CARGO_TARGET_DIR/arm/built.json" pytest --quiet --durations 10 tests/soak/arm "$@"
