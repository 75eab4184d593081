# Clippy without the default features, and with the feature gpu. The workflow for GitHub runs it in a job of its own.
# Each set of features has most dependencies checked again, so .ci/run has time for only one set: that with cuda and torch.
cargo clippy --package bonfire --locked --no-default-features -- -D warnings
cargo clippy --package bonfire --locked --no-default-features --features gpu -- -D warnings
