# Built-in models with CUDA on an emulator of NVIDIA's GPUs, beside the CPU.
# Needs g++ and make. With -rP, the tests print their differences.
. scripts/gpu-build.sh
cargo build "${gpu_build[@]}" --bin custom-model
pytest --quiet --numprocesses auto --maxprocesses 8 --dist worksteal tests/soak/cuda "$@"
