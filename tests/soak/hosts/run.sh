# A guest with cgroups v2, two NUMA nodes and a home folder on NFS 4, in which a user without root works.
# QEMU emulates the guest without KVM and without a network. Needs Debian on x86, and root to install packages.
use_binary
needed=(qemu-system-x86 kmod cpio python3-venv libtirpc3 libwrap0 libxml2)
dpkg --status "${needed[@]}" >/dev/null 2>&1 || from_debian "${needed[@]}"

# These are only unpacked, so that this machine gets neither a kernel nor a file server.
export BONFIRE_GUEST="$CARGO_TARGET_DIR/guest"
if [ ! -e "$BONFIRE_GUEST/ready" ]; then
  mkdir -p "$BONFIRE_GUEST"
  (
    cd "$BONFIRE_GUEST" || exit
    apt-get update
    kernel="$(apt-cache depends linux-image-amd64 | awk '$1 == "Depends:" { print $2; exit }')"
    apt-get download "$kernel" busybox-static nfs-kernel-server
    for package in *.deb; do dpkg --extract "$package" . && rm "$package"; done
    [ -e lib ] || ln -s usr/lib lib
    /sbin/depmod --basedir . "${kernel#linux-image-}"
    touch ready
  ) >&2
fi
pytest --verbose --capture no --durations 10 tests/soak/hosts "$@"
