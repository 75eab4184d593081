# A part of `gpu` and `cuda`. The workflow for GitHub runs it in a job of its own.
. scripts/gpu-build.sh
cargo test "${gpu_build[@]}" --test gpu -- --skip gradients_in_f16 --skip convolutions_of_all_shapes --skip long_sums --skip tall_products
pytest --quiet tests/soak/gpu/test_cuda.py -k '80-mlp or not (compile_and or resumed or computes_nothing or long_sums)' "$@"
