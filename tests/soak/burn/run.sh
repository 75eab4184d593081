# The Rust examples as outside projects: with kills and counted downloads on four machines, and with tch.
# They depend on the last commit of this repository, by its git URL. The machines are network namespaces, which need root and `ip`.
use_binary
use_torch
. tests/support/machines.sh
network 5
MACHINES="$machine" pytest -s tests/soak/burn "$@"
