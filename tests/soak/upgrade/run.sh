# Upgrades a training fleet of the previous release, and runs the other tests with the marker `released`.
# BONFIRE_RELEASED names a debug build of that release, with its folder `python` beside it. By default, the commit below is built.
previous_release=22dc5e6d # 0.6.0
use_binary

build_release() { # COMMIT FOLDER
  git cat-file -e "$1" || { echo "this clone lacks the commit $1: run git fetch --unshallow" >&2 && exit 1; }
  rm -rf "$2" && mkdir -p "$2"
  git archive "$1" | tar --extract --directory "$2"
  # With today's profiles and build folder, Cargo compiles only the dependencies that differ.
  sed -i '/^\[profile\.dev\]/,$d' "$2/Cargo.toml"
  sed -n '/^\[profile\.dev\]/,$p' Cargo.toml >>"$2/Cargo.toml"
  # The release's own crates get other names in that folder, so that they do not replace today's: the path of a wrapper is in these names.
  ln -s "$(command -v env)" "$2/env"
  RUSTC_WORKSPACE_WRAPPER="$2/env" CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR="$CARGO_TARGET_DIR" \
    cargo build --locked --manifest-path "$2/Cargo.toml" --target-dir "$2/target"
  cp "$2/target/debug/bonfire" "$2/bonfire.part" && mv "$2/bonfire.part" "$2/bonfire"
}

if [ -z "${BONFIRE_RELEASED:-}" ]; then
  folder="$CARGO_TARGET_DIR/released/$previous_release"
  [ -x "$folder/bonfire" ] || build_release "$previous_release" "$folder"
  export BONFIRE_RELEASED="$folder/bonfire"
fi
pytest --quiet -m released tests/soak/upgrade tests/python/histories "$@"
