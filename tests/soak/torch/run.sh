# Built-in models with LibTorch, from $LIBTORCH (see docs/reference/gpu.md).
[ -d "${LIBTORCH:-}/lib" ] || { echo "set LIBTORCH as in docs/reference/gpu.md#libtorch" >&2 && exit 2; }
# Many dependencies are those of the usual build. The binary, which needs LibTorch to start, gets a folder of its own.
export CARGO_BUILD_BUILD_DIR="$CARGO_TARGET_DIR" CARGO_TARGET_DIR="$CARGO_TARGET_DIR/with-libtorch"
# The same packages in both commands, so that the tensor crates are built once.
torch_build=(--locked --workspace --features bonfire/torch)
cargo test "${torch_build[@]}" --test torch
cargo build "${torch_build[@]}" --bin bonfire
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
"$CARGO_TARGET_DIR/debug/bonfire" run configs/digits-cnn.yaml --set train.engine=torch --data "$folder"
