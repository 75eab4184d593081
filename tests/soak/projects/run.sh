# `init`, the rehearsal and the export of the best weights, with TRL, ultralytics, Keras and W&B as pip installs them.
use_binary
use_torch
export BONFIRE_PROJECTS="$CARGO_TARGET_DIR/projects"
if ! cmp --silent tests/soak/projects/requirements.txt "$BONFIRE_PROJECTS/requirements.txt"; then
  rm -rf "$BONFIRE_PROJECTS"
  scripts/python.sh -m uv pip install --quiet --python "$BONFIRE_TORCH/bin/python" --no-deps --target "$BONFIRE_PROJECTS" \
    --requirement tests/soak/projects/requirements.txt
  cp tests/soak/projects/requirements.txt "$BONFIRE_PROJECTS"
fi
pytest tests/soak/projects "$@"
