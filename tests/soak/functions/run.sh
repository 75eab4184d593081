# Generated scripts and notebooks with `bonfire.tune`: trials must equal direct calls.
# They run on one machine and on a fleet. Also PyTorch, Lightning, GPUs, `setup`, and a variable of BONFIRE_FUNCTION_MIB (4,096).
use_binary
use_torch
export BONFIRE_FUNCTION_SEEDS="${BONFIRE_FUNCTION_SEEDS:-0..60}"
pytest --quiet tests/python/functions/test_functions.py tests/soak/functions "$@"
