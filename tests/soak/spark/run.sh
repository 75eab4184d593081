# Spark in local mode computes and joins features, and a model trains on them.
# There are BONFIRE_SPARK_ROWS orders (20,000,000). For a sample, the rows must be those of bonfire's own join. Needs Java 17.
use_binary
BONFIRE_PYTHON=tests/soak/spark pytest -s tests/soak/spark "$@"
