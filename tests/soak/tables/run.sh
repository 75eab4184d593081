# Generated tables give the same dataset versions, statistics and prepared bytes as with b6fe9fbe, on one thread and on eight.
export BONFIRE_DIGESTS="$CARGO_TARGET_DIR/table-digests"

build_digests() { # NAME, with an archive of the sources as the input
  local folder="$BONFIRE_DIGESTS/$1-sources"
  rm -rf "$folder" && mkdir -p "$folder/crates/data/examples"
  tar --extract --directory "$folder"
  cp tests/soak/tables/digests.rs "$folder/crates/data/examples"
  # The path of a wrapper gives the crates of each version their own names, so both versions share the other dependencies.
  ln -s "$(command -v env)" "$folder/env"
  RUSTC_WORKSPACE_WRAPPER="$folder/env" cargo build --release --locked --manifest-path "$folder/Cargo.toml" --package bonfire-data --example digests
  cp "$CARGO_TARGET_DIR/release/examples/digests" "$BONFIRE_DIGESTS/$1"
}

[ -x "$BONFIRE_DIGESTS/released" ] || git archive b6fe9fbe | build_digests released
git ls-files -z --cached --others --exclude-standard | tar --create --null --ignore-failed-read --files-from - | build_digests today
pytest tests/soak/tables "$@"
