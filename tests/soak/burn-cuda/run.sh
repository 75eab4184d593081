# A burn project with CUDA: the manual's lines without our lock files, and trials on the emulator.
# The example depends on the last commit of this repository, by its git URL. The manual's lines have paths into this checkout.
. scripts/gpu-build.sh
pytest --quiet tests/soak/burn-cuda "$@"
