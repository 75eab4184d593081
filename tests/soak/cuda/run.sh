# Built-in models with CUDA on an emulator of NVIDIA's GPUs, beside the CPU.
# Needs g++ and make, and downloads four versions of NVRTC. With -rP, the tests print their differences.
use_binary
export BONFIRE_WITHOUT_CUDA="$BONFIRE_BIN" # the README's reader begins with this build
. scripts/gpu-build.sh
cargo build "${gpu_build[@]}" --bin custom-model
pytest --quiet --numprocesses auto --maxprocesses 8 --dist worksteal tests/soak/cuda "$@"
