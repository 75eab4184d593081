# Simulated deployments and retrainings, while processes crash and messages are lost.
export BONFIRE_SIM_SCHEDULES="${BONFIRE_SIM_SCHEDULES:-2000}"
simulate deployments_survive retrainings_survive "$@"
