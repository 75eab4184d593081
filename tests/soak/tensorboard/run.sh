# Event files of PyTorch, Lightning, Keras and a generator, beside TensorBoard's reader.
use_binary
use_torch
export BONFIRE_EVENT_SEEDS="${BONFIRE_EVENT_SEEDS:-100}"
pytest tests/soak/tensorboard tests/python/programs/test_tensorboard.py "$@"
