# Built-in models borrow idle cores, and give them back. It takes a minute, and needs an idle machine.
use_binary
pytest tests/python/models/test_cores.py "$@"
