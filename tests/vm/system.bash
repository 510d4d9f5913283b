#!/usr/bin/env bash
# usage: system.bash SUITE
# Build the root of a Debian with its own kernel and systemd, once, and print its path.
#
# It has what Debian's installer gives with "SSH server" and "standard system utilities", as far as Leoronic meets it.
# The VM has no network beyond its bridge, so the packages that a test or a fix installs lie in a repository on its disk.
set -euo pipefail
# shellcheck source=tests/environments.bash
source "$(dirname "${BASH_SOURCE[0]}")/../environments.bash"
keep_mounts_private "${BASH_SOURCE[0]}" "$@"

suite=$1
installed='systemd-sysv udev dbus libpam-systemd apparmor ifupdown openssh-server cron python3 sudo procps linux-image-amd64'
available=polkitd
newer_kernel=
[[ $suite != bullseye ]] || available=policykit-1 newer_kernel=linux-image-6.1-amd64

# Some mirrors list this empty package and lack its file, so it is made from its entry. The kernel itself is Debian's.
add_newer_kernel() { # ROOT
	local package=$1/tmp/package
	mkdir -p "$package/DEBIAN"
	chroot "$1" apt-cache show --no-all-versions "$newer_kernel" |
		grep -E '^(Package|Version|Architecture|Maintainer|Depends|Description):' >"$package/DEBIAN/control"
	dpkg-deb -Zxz --build "$package" "$1/srv/packages/$newer_kernel.deb"
	available+=" $(awk '/^Depends/ { print $2 }' "$package/DEBIAN/control")"
	rm -r "$package"
}

build() { # ROOT
	debootstrap --variant=minbase "$suite" "$1"
	mount -t proc proc "$1/proc"
	printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d" # No daemon may start here.
	echo force-unsafe-io >"$1/etc/dpkg/dpkg.cfg.d/vm"
	echo "deb http://deb.debian.org/debian-security $suite-security main" >>"$1/etc/apt/sources.list"
	# With all drivers, making an initramfs takes many minutes in the VM.
	mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/srv/packages/partial"
	echo MODULES=list >"$1/etc/initramfs-tools/conf.d/vm"
	chroot "$1" apt-get update
	[[ -z $newer_kernel ]] || add_newer_kernel "$1"
	DEBIAN_FRONTEND=noninteractive chroot "$1" sh -ec "
		apt-get install -y --no-install-recommends $installed
		printf '%s\n' virtio_pci virtio_blk ext4 crc32c_generic >>/etc/initramfs-tools/modules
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
	umount "$1/proc"
	rm "$1/usr/sbin/policy-rc.d"
}

root=$(cache_folder)/vm-$suite
if [[ ! -d $root ]]; then
	rm -rf "$root.part"
	build "$root.part" >&2
	mv "$root.part" "$root"
fi
printf '%s\n' "$root"
