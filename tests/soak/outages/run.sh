# Three coordinators and five workers in network namespaces, between which packets are dropped. Checks the waits and the losses of
# docs/reference/outages.md for built-in models, scripts and jobs in place. Needs root and `ip`. The tests mostly wait, so several run at once.
use_binary
pytest --quiet --numprocesses 5 tests/soak/outages "$@"
