"""`leoronic boot_image`: a USB stick that turns a PC into a node.

On the user's machine, boot_image.py has base_system.py build a small Debian once, and
disk_image.py writes that to a file, with the program and the cluster's settings.

On the PC, GRUB loads all of those files into memory. `init.sh` mounts them,
`services.bash` starts the network and the node, and the node draws the screen
(console.py).

Unlike a live system, this one never has to find its stick again. It therefore has no
driver for any disk, which is how the PC's disks stay untouched whatever a task does.
"""
