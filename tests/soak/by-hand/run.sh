# Generated scripts by hand and as trials: values, weights and files must be the same.
# Jobs, arrays and searches meet pauses, kills, rungs, limits, slow links, and workers that crash or fall silent and return.
# BONFIRE_BY_HAND_SEEDS may also be a list, such as 7,31.
# BONFIRE_BY_HAND_AT_ONCE (10) run at a time. With BONFIRE_CONTAINER_ENGINE, as for `engines`, the trials run in containers.
use_binary
use_container_engine
export BONFIRE_BY_HAND_SEEDS="${BONFIRE_BY_HAND_SEEDS:-0..300}"
pytest --quiet tests/python/by_hand "$@"
