# Builds released versions from the history, and runs the tests with the marker `released`.
# BONFIRE_RELEASES has their commits. 84c50d59 (0.2.0) is for the tests of a version that lacks today's settings and abilities.
use_binary

build_release() { # COMMIT FOLDER
  git cat-file -e "$1" || { echo "this clone lacks the commit $1: run git fetch --unshallow" >&2 && exit 1; }
  rm -rf "$2" && mkdir -p "$2"
  git archive "$1" | tar --extract --directory "$2"
  # With today's profiles and build folder, Cargo compiles no dependency again.
  sed -i '/^\[profile\.dev\]/,$d' "$2/Cargo.toml"
  sed -n '/^\[profile\.dev\]/,$p' Cargo.toml >>"$2/Cargo.toml"
  # The release's own crates get other names in that folder, so that they do not replace today's: the path of a wrapper is in these names.
  ln -s "$(command -v env)" "$2/env"
  RUSTC_WORKSPACE_WRAPPER="$2/env" CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR="$CARGO_TARGET_DIR" \
    cargo build --locked --manifest-path "$2/Cargo.toml" --target-dir "$2/target"
  cp "$2/target/debug/bonfire" "$2/bonfire.part" && mv "$2/bonfire.part" "$2/bonfire"
}

for commit in ${BONFIRE_RELEASES:-15c28cd1 b6fe9fbe b6207bfa 84c50d59}; do
  folder="$CARGO_TARGET_DIR/released/$commit"
  [ -x "$folder/bonfire" ] || build_release "$commit" "$folder"
  BONFIRE_RELEASED="$folder/bonfire" pytest --quiet -m "released(commit='any') or released(commit='$commit')" \
    tests/python tests/soak/{functions,sharding,upgrade} "$@"
done
