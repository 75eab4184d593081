# CUDA's kernels for five generations of GPUs: their instructions, shapes and memory.
# The kernels are compiled and counted, but do not run.
. scripts/gpu-build.sh
pytest --quiet tests/soak/cuda-kernels "$@"
