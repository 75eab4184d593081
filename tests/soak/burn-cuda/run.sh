# A burn project with CUDA: the manual's lines without our lock files, and trials on the emulator.
# The projects depend on the last commit of this repository, by its git URL.
. scripts/gpu-build.sh
pytest --quiet tests/soak/burn-cuda "$@"
