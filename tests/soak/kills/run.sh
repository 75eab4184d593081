# Random kill -9 of coordinator, worker and executor during a sweep; then simulations.
# BONFIRE_KILLS is the number of kills. The simulations have one and three coordinators, and the seeds in BONFIRE_SIM_SEEDS.
# The simulations take more than an hour of processor time, and use all cores.
use_binary
export BONFIRE_KILLS="${BONFIRE_KILLS:-200}" BONFIRE_SIM_SEEDS="${BONFIRE_SIM_SEEDS:-1000..11000}"
once killed-processes nextest -E 'binary(processes) & test(kills)' "$@"
simulate --no-run
for_blocks_of_seeds kills simulate --test-threads 1 break_no_invariant "$@"
