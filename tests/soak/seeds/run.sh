# All simulations and property tests of the state machines, with many more seeds than scripts/test.sh has time for.
export BONFIRE_SIM_SEEDS="${BONFIRE_SIM_SEEDS:-0..400}" BONFIRE_SIM_SCHEDULES="${BONFIRE_SIM_SCHEDULES:-100}"
export BONFIRE_SIM_WORKERS="${BONFIRE_SIM_WORKERS:-100}" PROPTEST_CASES="${PROPTEST_CASES:-100}" PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}"
simulate --no-run
for_blocks_of_seeds seeds simulate --test-threads 1 "$@"
