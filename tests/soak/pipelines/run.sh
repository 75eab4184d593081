# Random histories of pipelines in copies and in place: after each --resume, the results have the bytes of a fresh run, and no step has
# run without need. Runs BONFIRE_PIPELINE_HISTORIES histories (200) from the seed BONFIRE_PIPELINE_SEED (0).
use_binary
export BONFIRE_PIPELINE_HISTORIES="${BONFIRE_PIPELINE_HISTORIES:-200}"
pytest tests/python/fleet/test_pipeline_histories.py "$@"
