"""The code that talks to Linux directly: system calls, ioctls, /proc and /sys."""
