# Trials with Podman or Docker, while containers and workers are stopped and killed.
# Also, the engine hangs and tags move. BONFIRE_CONTAINER_ENGINE is podman or docker. The engine gets a store of its own. Needs root, and
# installs Debian's packages.
export BONFIRE_CONTAINER_ENGINE="${BONFIRE_CONTAINER_ENGINE:-podman}"
use_binary
use_container_engine
pytest --quiet tests/soak/engines "$@"
