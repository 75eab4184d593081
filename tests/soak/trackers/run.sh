# Sends the main example to MLflow's server, while that server, the leader and a worker are killed, and answers are lost.
# BONFIRE_TRACKER_SEEDS is the number of runs (3).
use_binary
pytest tests/soak/trackers "$@"
