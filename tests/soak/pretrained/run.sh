# Published networks, compared with timm, transformers and scikit-learn.
# Follows docs/reference/pretrained.md. BONFIRE_FASHION_MNIST may name a Parquet file with that data, to use in place of the photographs.
# Needs huggingface.co, and installs Debian's fortunes.
use_binary
bench/peers/install.sh fortunes >/dev/null
BONFIRE_PYTHON=tests/soak/pretrained pytest -s tests/soak/pretrained "$@"
