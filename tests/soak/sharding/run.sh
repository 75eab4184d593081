# Counts what the workers of a trial download, and trains on sorted rows.
# A trial has BONFIRE_SHARDING_WORKERS workers (64). Also imports BONFIRE_SHARDING_FILES small files (1,300,000), and measures the memory.
use_binary
use_torch
pytest -s tests/soak/sharding "$@"
