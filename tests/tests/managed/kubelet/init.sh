# The guest's first process. The kernel's command line sets ADDRESS and ROUTER. Logs are in /var/log.
[ $$ = 1 ] || exit 1
set -e
export PATH=/usr/sbin:/usr/bin:/busybox
busybox mount -t proc proc /proc
mkdir /busybox
/usr/bin/busybox --install -s /busybox
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
mount -t tmpfs tmpfs /run
mount --make-rshared /
echo 'root:x:0:0::/root:/busybox/sh' >/etc/passwd
echo '127.0.0.1 localhost' >/etc/hosts
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id

for module in net/core/failover drivers/net/net_failover drivers/net/virtio_net drivers/net/veth fs/overlayfs/overlay; do
    xzcat /usr/lib/modules/*/kernel/$module.ko.xz >/run/module.ko
    insmod /run/module.ko
done
ip link set lo up
ip link set eth0 up
ip address add "$ADDRESS/24" dev eth0
ip route add default via "$ROUTER"

ulimit -n 1048576
export GOGC=400
containerd --config /test/containerd.toml >/var/log/containerd.log 2>&1 &
# The test's shell. The network has no other users.
nc -ll -p 23 -e /busybox/sh &
wait
