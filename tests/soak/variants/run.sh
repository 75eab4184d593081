# All variants of the tests of which CI runs only some.
use_binary
use_torch
mapfile -t files < <(grep -rl --include='test_*.py' support.variants tests/python)
pytest --quiet "${files[@]}" "$@"
