# Pools and job scripts on a real Slurm in namespaces of its own.
# Needs root, and installs Debian's packages.
use_binary
[ -x /usr/sbin/slurmdbd ] || from_debian slurmctld slurmd slurmdbd slurm-client munge iproute2 mariadb-server
scripts/python.sh -c '' # installs the packages, because the cluster has no network
folder="$(mktemp -d)"
trap 'tests/soak/slurm/slurm.sh down "$folder"; rm -rf "$folder"' EXIT
tests/soak/slurm/slurm.sh up "$folder"
tests/soak/slurm/slurm.sh run "$folder" scripts/python.sh -m pytest -s tests/soak/slurm/test_slurm.py "$@"
