"""What a script calls in its trial: parameters, metrics, checkpoints and stops."""
