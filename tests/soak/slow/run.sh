# The slowest tests of each subject, for which CI has no time. Run it after a change to their subject; -k chooses Python tests.
# Needs what `scripts/test.sh --all` needs. With arguments, it leaves out the Rust tests.
scripts/install-for-tests.sh all
use_binary
use_torch
scripts/rust-crates.sh build --all-targets
[ $# != 0 ] || cargo nextest run --workspace --tests --locked --profile quick --ignore-default-filter -E 'not default()'
pytest --quiet -m 'slow and not soak and not released' --numprocesses auto --maxprocesses 8 --dist loadfile tests/python "$@"
