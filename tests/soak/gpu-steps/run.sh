# A part of `gpu`, `cuda` and `cuda-kernels`. The workflow for GitHub runs it in a job of its own.
. scripts/gpu-build.sh
cargo test "${gpu_build[@]}" --test gpu -- --skip gradients_in_f16 --skip convolutions_of_all_shapes --skip long_sums --skip tall_products
pytest --quiet tests/soak/cuda{,-kernels} -k 'test_devices or 80-mlp or (numbers_of_the_cpu and mlp)' "$@"
