# Built-in models with CUDA, against a stand-in for NVIDIA's driver.
# Each kernel is compiled for five generations of GPUs.
. scripts/gpu-build.sh
pytest --quiet tests/soak/gpu/test_{cuda,shapes,memory,kept_kernels}.py "$@"
