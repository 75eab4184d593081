# A fleet with the state of many checkpoints replaces coordinators, and is restored.
# The checkpoints have BONFIRE_SCALE_TB terabytes. Also a real checkpoint of BONFIRE_SCALE_MIB, and BONFIRE_KEEP_SEEDS seeds of
# checkpoint.keep.trials.
use_binary
export BONFIRE_SCALE_TB="${BONFIRE_SCALE_TB:-200}" BONFIRE_SCALE_MIB="${BONFIRE_SCALE_MIB:-1400}" BONFIRE_KEEP_SEEDS="${BONFIRE_KEEP_SEEDS:-100}"
simulate outranked::
pytest -s tests/python/fleet/test_scale.py "$@"
