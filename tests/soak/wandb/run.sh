# examples/wandb with the real W&B library, offline.
use_binary
pytest tests/soak/wandb "$@"
