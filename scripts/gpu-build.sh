# Sourced by the scripts that test and count built-in models on GPUs. Builds the one binary that they use, with CPU, Vulkan and CUDA.

# Always the same packages and features. With others, Cargo would build the tensor crates again.
gpu_build=(--locked --profile gpu --features bonfire/cuda --package bonfire --package bonfire-engine --package custom-model)
export PATH="$PWD/tests/support/stand_in:$PATH" # the build must not depend on the machine's nvcc
cargo build "${gpu_build[@]}" --bin bonfire >&2
export BONFIRE_BIN="$CARGO_TARGET_DIR/gpu/bonfire"
# scripts/python.sh then uses an environment with NVIDIA's compiler.
export BONFIRE_PYTHON=tests/soak/gpu
# Mesa's software driver takes most of its time to compile kernels. By default, each test's worker would have a cache of its own.
export MESA_SHADER_CACHE_DIR="$CARGO_TARGET_DIR/gpu/mesa"
# The tests of CUDA share their compiled kernels. Name a folder to keep the kernels between runs.
if [ -z "${BONFIRE_TEST_KERNELS:-}" ]; then
  export BONFIRE_TEST_KERNELS="$CARGO_TARGET_DIR/gpu/kernels"
  rm -rf "$BONFIRE_TEST_KERNELS"
fi
