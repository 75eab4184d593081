# The manual's lines for CUDA in outside projects, with the registry's versions of today instead of our lock files.
# The projects depend on the last commit of this repository, by its git URL.
pytest --quiet tests/soak/burn-cuda "$@"
