# Lightning and transformers with and without callbacks, with kills, stops and forks.
# Also FSDP through the loss of a worker, `trial stacks` on a rank that hangs, and the examples of docs/reference/programs.md. Needs
# huggingface.co.
use_binary
use_torch
pytest tests/soak/programs tests/python/programs/test_scripts.py "$@"
