# Clippy with the features cuda and torch, without the default features, and with the feature gpu. The workflow for GitHub runs it.
# Each set of features has most dependencies checked again, so .ci/run lints only the default set, which it builds anyway.
# With `tch/doc-only`, `torch` needs no LibTorch.
cargo clippy --workspace --all-targets --locked --features bonfire/cuda,bonfire/torch,tch/doc-only -- -D warnings
cargo clippy --package bonfire --locked --no-default-features -- -D warnings
cargo clippy --package bonfire --locked --no-default-features --features gpu -- -D warnings
