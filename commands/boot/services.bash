#!/bin/bash
# usage: services.bash SERVICE
# What init runs on a PC that has booted from the stick; init.sh lists when.
#
# Tasks can change the node's program, so root never runs that: whatever comes from it goes through `as_user`.
shopt -s nullglob
export PATH=/usr/local/bin:/usr/bin:/usr/sbin

# Memory is divided in advance, so files can never take what the node needs or has promised to tasks.
FILES_PERCENT=40
NODE_KIB=$((128 << 10)) # for the node, its view server and the kernel's caches
STOP_S=10               # A node normally stops within two seconds.
home=/home/leoronic
as_user=(
	setpriv --reuid leoronic --regid leoronic --clear-groups --reset-env
	env --chdir "$home/leoronic-work" LANG=C.UTF-8
)

show() { printf '\e[?25l\e[H\e[2J\n  Leoronic\n\n' && printf '  %s\n' "$@"; } # LINE...
meminfo_kib() { awk -v name="$1:" '$1 == name { print $2 }' /proc/meminfo; }  # NAME
has_name() { [[ -e /etc/hostname ]]; }

ask() { # VERB
	# Asking sooner only slows the node's start.
	until [[ -e /run/node.pid ]]; do sleep 2; done
	# shellcheck disable=SC2016 # the inner bash expands it
	"${as_user[@]}" bash -c 'source ~/leoronic/leoronic_utilities && leoronic__ask "$0"' "$1" </dev/null 2>/dev/null
}

# All folders that tasks can write to share one limit.
mount_storage() {
	local kib=$(($(meminfo_kib MemTotal) * FILES_PERCENT / 100)) folder
	mkdir -m 700 /run/storage
	mount -t tmpfs -o "nosuid,nodev,mode=700,size=${kib}k,nr_inodes=$((kib / 4))" tmpfs /run/storage
	for folder in "$home" /tmp /var/tmp /dev/shm /run/lock; do
		install -d -m 1777 "$folder" "/run/storage$folder"
		mount --bind "/run/storage$folder" "$folder"
	done
	umount /run/storage
	echo "LEORONIC_MEMORY=$((($(meminfo_kib MemAvailable) - kib - NODE_KIB) >> 10))M" >>/etc/leoronic/settings
}

load_drivers() {
	# shellcheck disable=SC2016 # For each device that appears later, such as a card on USB.
	setsid -f busybox uevent /bin/sh -c '[ "$ACTION" != add ] || modprobe -q "$MODALIAS"'
	sort -u /sys/bus/*/devices/*/modalias /sys/devices/system/cpu/modalias | xargs -d '\n' modprobe -qa evdev
} &>/dev/null

# Print six digits of the hardware address of a card, a built-in one if possible. Fails if there is no card.
lasting_digits() {
	local cards=(/sys/class/net/*/device) card first
	((${#cards[@]})) || return
	first=$(for card in "${cards[@]%/*}"; do
		[[ $(<"$card/addr_assign_type") != 0 ]] || echo "$(realpath "$card" | grep -c /usb) $(<"$card/address")"
	done | sort | head -n 1 | tr -d :)
	# Some cards draw a new address at each boot.
	[[ -n $first ]] || first=$(cat /sys/class/dmi/id/{product_uuid,*_serial} 2>/dev/null | sha256sum | cut -c -6)
	echo "${first: -6}"
}

service_prepare() {
	show 'Starting. You can remove the stick now.'
	stty -echo -isig -ixon # The keyboard does nothing.
	mount -t sysfs sysfs /sys
	mkdir /dev/pts && mount -t devpts devpts /dev/pts
	ln -s /proc/self/fd /dev/fd
	ln -s fd/0 /dev/stdin && ln -s fd/1 /dev/stdout && ln -s fd/2 /dev/stderr
	chmod 666 /dev/fuse
	echo 0 >/proc/sys/kernel/sysrq
	echo 8192 >/proc/sys/vm/min_free_kbytes # The default keeps a tenth of 1 GB from tasks.
	busybox ip link set lo up
	load_drivers
	mount_storage
	install -d -m 700 -o leoronic -g leoronic "$home" "$home/leoronic" "$home/leoronic-work"
	"${as_user[@]}" tar -xz --warning=no-timestamp -C "$home/leoronic" </etc/leoronic/program.tar.gz
	rm /etc/leoronic/program.tar.gz
}

service_button() {
	install -D /dev/stdin /etc/acpi/PWRF/00000080 <<<$'#!/bin/sh\nbusybox poweroff'
	exec busybox acpid -f -l /dev/null &>/dev/null
}

service_network() {
	local digits
	if ! has_name; then
		until digits=$(lasting_digits); do sleep 2; done
		hostname "pc-$digits"
		printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$(hostname)" >/etc/hosts
		hostname >/etc/hostname
	fi
	exec dhcpcd --config /dev/null --nobackground --nodev --ipv4only --noipv4ll --nohook hostname --hostname="$(hostname)" \
		--option domain_name_servers,domain_name,domain_search &>/dev/null
}

# A node that has crashed is started again. Nobody could start one that was stopped, so that switches the PC off.
service_node() {
	local words
	until has_name; do sleep 1; done
	# Compiling during the first task could make a slow node miss its heartbeats.
	"${as_user[@]}" python3 -I -m compileall "$home/leoronic" </dev/null &>/dev/null
	mapfile -t words </etc/leoronic/settings
	ulimit -H -n $((1 << 19)) # as with systemd
	(
		echo "$BASHPID" >/run/node.pid
		# shellcheck disable=SC2016 # the inner bash expands it
		exec "${as_user[@]}" "${words[@]}" bash -c 'exec env -u OPTION bash ~/leoronic/leoronic $OPTION'
	) </dev/null &> >(tail -n 5 >/run/node.end) && busybox poweroff
	sleep 2
}

service_screen() {
	local lines=() name
	sleep 2
	if [[ -e /run/stopping ]]; then
		return
	elif has_name; then
		name=$(hostname)
		[[ ! -s /run/node.end ]] || mapfile -t lines </run/node.end
		show "$name is starting. You can remove the stick now." '' "${lines[@]}"
		ask console | cat # Tasks could otherwise reach the terminal through that process.
	else
		show 'Not joined: no Ethernet card was found. Wi-Fi is not supported.' 'Plug in a USB Ethernet adapter.'
	fi
}

# Windows keeps local time in the hardware clock, and old batteries are flat. That clock itself is not changed.
service_clock() {
	local ms
	until ms=$(ask clock_lag) && [[ $ms =~ ^(0|-?[1-9][0-9]*)$ ]]; do sleep 2; done
	# One process reads and sets the clock. On a busy PC, seconds can pass between two.
	date --set "$(printf '%+.3f' "${ms}e-3") seconds" &>/dev/null
}

service_stop() {
	local pid
	touch /run/stopping
	show 'Shutting down. Other machines take over the running tasks.'
	read -r pid </run/node.pid && kill "$pid" && timeout "$STOP_S" tail --pid "$pid" -s 0.1 -f /dev/null
} 2>/dev/null

"service_$1"
