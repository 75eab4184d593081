# Jobs on a fleet whose machines lose mounts and GPUs, and are drained; a driver that hangs.
# The order of the faults follows from BONFIRE_MACHINES_SEED. All jobs must complete.
use_binary
export BONFIRE_MACHINES_MINUTES="${BONFIRE_MACHINES_MINUTES:-10}"
pytest -s tests/python/fleet/test_sick_week.py tests/soak/machines "$@"
