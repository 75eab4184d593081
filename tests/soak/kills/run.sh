# Random kill -9 of coordinator, worker and executor during a sweep; then simulations.
# BONFIRE_KILLS is the number of kills. The simulations have one and three coordinators, and the seeds in BONFIRE_SIM_SEEDS.
# Each simulation uses one core, and both together take more than an hour.
use_binary
export BONFIRE_KILLS="${BONFIRE_KILLS:-200}" BONFIRE_SIM_SEEDS="${BONFIRE_SIM_SEEDS:-1000..11000}"
nextest -E 'binary(processes) & test(kills)' "$@"
simulate break_no_invariant "$@"
