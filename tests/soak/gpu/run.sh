# Built-in models with Vulkan: the numbers, exact resume, two workers.
# Needs a GPU, or the software driver of mesa-vulkan-drivers.
. scripts/gpu-build.sh
cargo test "${gpu_build[@]}" --test gpu
pytest --quiet tests/soak/gpu/test_{vulkan,feed}.py "$@"
