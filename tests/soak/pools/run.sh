# The simulation of a large pool, and the share of its time that is idle.
export BONFIRE_SIM_WORKERS="${BONFIRE_SIM_WORKERS:-1000}"
simulate workers_are_hardly_idle "$@"
