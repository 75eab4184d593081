# Kills updates of datasets from PostgreSQL, NATS and Kafka, while new rows arrive.
# BONFIRE_IMPORT_KILLS is the number of kills for each source.
use_binary
export BONFIRE_IMPORT_KILLS="${BONFIRE_IMPORT_KILLS:-200}"
pytest tests/python/data/test_{incremental,streams}.py "$@"
