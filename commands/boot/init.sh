#!/busybox sh
# shellcheck shell=sh
# The PC's first process. It makes a root of the files that GRUB has loaded, and hands over to BusyBox's init.
set -e
/busybox mkdir -p /proc /lower /upper /new
/busybox mount -t proc proc /proc # With this, the shell finds the commands of BusyBox.
mount -t devtmpfs -o nosuid,size=1m devtmpfs /dev
for module in loop squashfs overlay; do insmod "/$module.ko"; done

# The system stays compressed. Only root can write to it, and nosuid keeps a task from becoming root.
mount -t squashfs -o loop,ro /system /lower
mount -t tmpfs -o size=16m,mode=755 tmpfs /upper
mkdir /upper/files /upper/work
mount -t overlay -o nosuid,lowerdir=/lower,upperdir=/upper/files,workdir=/upper/work overlay /new
mkdir -m 700 /new/etc/leoronic
cp /services.bash /settings /program.tar.gz /new/etc/leoronic/
cat >/new/etc/inittab <<END
::sysinit:/etc/leoronic/services.bash prepare
::once:/etc/leoronic/services.bash clock
::respawn:/etc/leoronic/services.bash button
::respawn:/etc/leoronic/services.bash network
::respawn:/etc/leoronic/services.bash node
::respawn:/etc/leoronic/services.bash screen
::ctrlaltdel:/usr/bin/busybox reboot
::shutdown:/etc/leoronic/services.bash stop
END
mount --move /dev /new/dev
mount --move /proc /new/proc
exec /busybox switch_root /new /usr/bin/busybox init
