# The image, the Compose file, and the manual on a real Kubernetes node.
# The node has namespaces of its own. Needs root and cgroups v1, and installs Docker and Kubernetes.
use_binary
use_torch
for program in dockerd containerd runc busybox iptables ip curl /usr/lib/cni/bridge; do
  command -v "$program" >/dev/null ||
    from_debian --no-upgrade docker.io containerd runc busybox-static iptables iproute2 curl containernetworking-plugins
done
tools="$CARGO_TARGET_DIR/pods"
[ -d "$tools/bin" ] || micromamba create --quiet --yes --prefix "$tools" --channel conda-forge \
  kubernetes-{server,node,client}=1.34 etcd coredns docker-compose docker-buildx=0.17 >&2
BONFIRE_BASE="${BONFIRE_BASE:-$(scripts/base-image.sh kubectl)}"
export BONFIRE_BASE PATH="$PATH:$tools/bin"
pytest -s tests/soak/pods "$@"
