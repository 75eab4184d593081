# Figures and exports of all models beside scikit-learn, LightGBM, ONNX Runtime and PyTorch.
use_binary
use_torch
export BONFIRE_JUDGE_SEEDS="${BONFIRE_JUDGE_SEEDS:-50}"
pytest --quiet tests/python/models/test_{judges,untidy_tables}.py "$@"
