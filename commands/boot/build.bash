#!/bin/bash
# Runs as root inside the Debian that base_system.py has installed, and leaves the parts of an image in /out.
# The system will occupy a PC's memory, so whatever a node does not need is left out.
set -euo pipefail
shopt -s nullglob

cd /usr/lib/modules/*/
kernel=${PWD##*/}
# Ethernet, also over USB; the power button, cooling and clock rates; views. No driver for a disk may be among them.
drivers=(
	kernel/drivers/net/{ethernet,mdio,phy,usb,vmxnet3,virtio_net.*} kernel/drivers/usb/host
	kernel/drivers/acpi/{button,fan,thermal}.* kernel/drivers/input/evdev.* kernel/drivers/cpufreq
	kernel/fs/overlayfs kernel/crypto/crc32*
)
unneeded=(
	boot out build.bash {vmlinuz,initrd.img}'*' {dev,proc,run,sys,tmp}/'*'
	usr/lib/{grub,shim} usr/{bin,sbin}/'grub-*' usr/share/{grub,info,locale,man} var/{cache,log} var/lib/{apt,dpkg}
)

keep_only() { # FOLDER, and on stdin the real paths of the files that stay
	comm -13 <(sort -u) <(find "$1" -type f | sort) | xargs -r -d '\n' rm
	find "$1" -xtype l -delete
}

copy_kernel() {
	local module
	cp "/boot/vmlinuz-$kernel" /out/stick/linux
	cp /usr/bin/busybox /out/stick/
	for module in loop squashfs overlay; do
		busybox xzcat "$(modinfo -k "$kernel" -n "$module")" >"/out/stick/$module.ko"
	done
}

choose_drivers() {
	local chosen firmware
	chosen=$(find "${drivers[@]}" -type f -printf '%p:\n' | grep -F -f - modules.dep | tr -d : | xargs realpath)
	firmware=$(xargs modinfo -F firmware <<<"$chosen" | sed 's|^|/usr/lib/firmware/|' | xargs -d '\n' realpath -m)
	keep_only "$PWD/kernel" <<<"$chosen"
	keep_only /usr/lib/firmware <<<"$firmware"
	depmod "$kernel"
}

# Debian's signed GRUB reads /EFI/debian/grub.cfg, so the others do too. None of them searches other disks.
make_boot_loaders() {
	local efi=/out/stick/EFI/BOOT modules=(part_msdos fat normal linux echo test cpuid read reboot)
	cp /usr/lib/shim/shimx64.efi.signed "$efi/BOOTX64.EFI"
	cp /usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed "$efi/grubx64.efi"
	grub-mkimage -O i386-efi -p /EFI/debian -o "$efi/BOOTIA32.EFI" "${modules[@]}" all_video
	grub-mkimage -O i386-pc -p '(,msdos1)/EFI/debian' -o /tmp/core.img "${modules[@]}" biosdisk
	cat /usr/lib/grub/i386-pc/boot.img /tmp/core.img >/out/bios
}

mkdir -p /out/stick/EFI/BOOT
copy_kernel
choose_drivers
make_boot_loaders
useradd --user-group --shell /bin/bash leoronic
rm -f /etc/hostname /etc/resolv.conf # They are the building machine's.
find /usr/share/doc -type f ! -name copyright -delete
mksquashfs / /out/stick/system -comp zstd -no-xattrs -quiet -no-progress -wildcards -e "${unneeded[@]}"
