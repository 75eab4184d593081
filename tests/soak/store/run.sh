# The tests of object storage on SeaweedFS and Ceph, with kills and an outage.
# SeaweedFS is installed with micromamba, and Ceph is unpacked from Debian's packages. There are BONFIRE_STORE_KILLS kills during uploads
# and deletions, and the outage takes BONFIRE_STORE_OUTAGE seconds.
use_binary
export BONFIRE_STORE_KILLS="${BONFIRE_STORE_KILLS:-200}" BONFIRE_STORE_OUTAGE="${BONFIRE_STORE_OUTAGE:-600}"
for store in ${BONFIRE_STORES:-weed ceph}; do
  program="$(bench/peers/install.sh "$store")"
  BONFIRE_STORE_KIND="$store" PATH="$PATH:${program%/*}" pytest tests/python/fleet/test_store.py "$@"
done
