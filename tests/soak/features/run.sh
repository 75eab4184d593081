# Clippy with the features cuda, torch and gpu, and without the default features. The workflow for GitHub runs it in a job of its own.
# Each set of features has most dependencies checked again, so this does not fit into .ci/run. With `tch/doc-only`, LibTorch is not needed.
cargo clippy --workspace --all-targets --locked --features bonfire/cuda,bonfire/torch,tch/doc-only -- -D warnings
cargo clippy --package bonfire --locked --no-default-features -- -D warnings
cargo clippy --package bonfire --locked --no-default-features --features gpu -- -D warnings
