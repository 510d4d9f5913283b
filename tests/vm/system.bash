#!/usr/bin/env bash
# usage: system.bash SUITE ARCHITECTURE [PACKAGE...]
# Build the root of a Debian with its own kernel and systemd, once, and print its path.
#
# It has what Debian's installer gives with "SSH server" and "standard system utilities", as far as Leoronic meets it.
# The VM has no network beyond its bridge, so the packages that a test or a fix installs lie in a repository on its disk.
set -euo pipefail
# shellcheck source=tests/environments.bash
source "$(dirname "${BASH_SOURCE[0]}")/../environments.bash"
keep_mounts_private "${BASH_SOURCE[0]}" "$@"

suite=$1 architecture=$2 further=("${@:3}")
installed='systemd-sysv udev dbus libpam-systemd apparmor ifupdown openssh-server cron python3 sudo procps'
security="deb http://deb.debian.org/debian-security $suite-security main"
available=polkitd
[[ $suite != bullseye ]] || available=policykit-1
case $architecture in
amd64) installed+=' linux-image-amd64' emulator= ;;
i386) installed+=' linux-image-686-pae' emulator= ;;
arm64) installed+=' linux-image-arm64' emulator=qemu-aarch64 ;;
armhf) installed+=' linux-image-armmp-lpae' emulator=qemu-arm ;;
esac

# Run a script in the new root. The emulator for ARM is registered in a user namespace, so the host's table stays as it is.
inside() { # ROOT SCRIPT
	local enter=() holder='' code=0
	if [[ -n $emulator ]]; then
		unshare --user sleep infinity &
		holder=$!
		while [[ /proc/$holder/ns/user -ef /proc/self/ns/user ]]; do sleep 0.1; done
		echo '0 0 65536' | tee "/proc/$holder/"{uid,gid}_map >/dev/null
		enter=(nsenter --user --target "$holder")
	fi
	# shellcheck disable=SC2016 # the inner bash expands them
	DEBIAN_FRONTEND=noninteractive "${enter[@]}" unshare --mount --pid --fork bash -ec '
		if [[ -n $3 ]]; then
			mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
			cat "/usr/lib/binfmt.d/$3.conf" >/proc/sys/fs/binfmt_misc/register
		fi
		mount -t proc proc "$1/proc"
		chroot "$1" sh -ec "$2"' bash "$1" "$2" "$emulator" || code=$?
	[[ -z $holder ]] || kill "$holder"
	return "$code"
}

build() { # ROOT
	debootstrap --foreign --variant=minbase --arch "$architecture" "$suite" "$1"
	inside "$1" 'container=lxc /debootstrap/debootstrap --second-stage'
	printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d" # No daemon may start here.
	echo force-unsafe-io >"$1/etc/dpkg/dpkg.cfg.d/vm"
	echo "$security" >>"$1/etc/apt/sources.list"
	# With all drivers, making an initramfs takes many minutes in the VM.
	mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/srv/packages/partial"
	echo MODULES=list >"$1/etc/initramfs-tools/conf.d/vm"
	inside "$1" "
		apt-get update
		apt-get install -y --no-install-recommends $installed
		printf '%s\n' virtio_pci virtio_mmio virtio_blk ext4 crc32c_generic >>/etc/initramfs-tools/modules
		update-initramfs -u
		apt-get install -y --download-only -o Dir::Cache::Archives=/srv/packages $available
		apt-get clean
		cd /srv/packages
		for file in *.deb; do
			name=\$(echo \$file | tr % _)
			[ \$name = \$file ] || mv \$file \$name
			dpkg-deb --field \$name
			printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' \$name \$(stat -c %s \$name) \$(sha256sum <\$name | cut -c -64)
		done >Packages
		echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list
		apt-get update"
	rm "$1/usr/sbin/policy-rc.d"
}

# A package may be of another architecture, as a 64-bit kernel is on a 32-bit system. The last kernel boots.
extend() { # ROOT
	cp -a "$base" "$1"
	printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d"
	echo "deb http://deb.debian.org/debian $suite main" >"$1/etc/apt/sources.list.d/mirror.list"
	echo "$security" >>"$1/etc/apt/sources.list.d/mirror.list"
	inside "$1" "
		for package in ${further[*]}; do
			case \$package in *:*) dpkg --add-architecture \${package#*:} ;; esac
		done
		apt-get update
		apt-get install -y --no-install-recommends ${further[*]}
		apt-get clean"
	rm "$1/usr/sbin/policy-rc.d" "$1/etc/apt/sources.list.d/mirror.list"
}

provide() { # FUNCTION ROOT
	[[ ! -d $2 ]] || return 0
	rm -rf "$2.part"
	"$1" "$2.part" >&2
	mv "$2.part" "$2"
}

base=$(cache_folder)/vm-$suite-$architecture
root=$(cache_folder)/vm$(printf -- '-%s' "$@")
provide build "$base"
provide extend "$root"
printf '%s\n' "$root"
