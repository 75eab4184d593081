#!/boot/busybox sh
# The first process of the guest. It mounts the file systems, and then runs each script that appears in /jobs.
set -e
/boot/busybox --install -s /boot
export PATH=/boot:/usr/bin:/usr/sbin
mkdir -p /proc /sys /dev /tmp /run /usr /opt /jobs /disk /home /etc /var/lib/nfs/v4recovery
chmod 1777 /tmp
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mkdir -m 1777 /dev/shm
ln -s /proc/self/fd /dev/fd
mount -t cgroup2 cgroup2 /sys/fs/cgroup
echo '+memory +cpu' >/sys/fs/cgroup/cgroup.subtree_control
for module in /modules/*; do insmod "$module" || true; done # some need a processor with other instructions

shared=trans=virtio,version=9p2000.L,msize=512000
mount -t 9p -o "$shared,ro,cache=loose" usr /usr
mount -t 9p -o "$shared,ro,cache=loose" opt /opt
mount -t 9p -o "$shared" jobs /jobs
for name in bin sbin lib lib64; do ln -s "usr/$name" "/$name"; done
# Virtual environments get no pip, whose installation takes many minutes in emulation.
touch /run/empty
mount --bind /run/empty /usr/lib/python3*/ensurepip/__main__.py

hostname first
ip link set lo up
printf 'root:x:0:0::/:/bin/sh\nuser:x:1000:1000::/home/user:/bin/sh\n' >/etc/passwd
printf 'root:x:0:\nuser:x:1000:\n' >/etc/group
echo '127.0.0.1 localhost first second' >/etc/hosts
echo 'nfs 2049/tcp' >/etc/services
ln -s /proc/mounts /etc/mtab

mount -t ext4 /dev/vda /disk
mkdir -m 700 /disk/user
chown user:user /disk/user
mount -t nfsd nfsd /proc/fs/nfsd
touch /var/lib/nfs/etab
echo '/disk 127.0.0.1(rw,fsid=0,insecure,root_squash,no_subtree_check)' >/etc/exports
exportfs -a
rpc.mountd -N 2 -N 3
rpc.nfsd -N 3 -G 10 4
mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1 127.0.0.1:/ /home

set +e
while sleep 0.5; do
  for job in /jobs/*.new; do
    [ -e "$job" ] || continue
    job="${job%.new}"
    mv "$job.new" "$job.sh"
    (
      PATH=/opt:/usr/bin:/usr/sbin /usr/bin/bash -e "$job.sh" >"$job.out" 2>"$job.err"
      echo $? >"$job.code"
    ) &
  done
done
