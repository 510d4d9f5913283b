"""Emulated Core 2s with 1 GB that boot from a USB stick, on a closed LAN with a laptop.

    with classroom() as room:
        room.start_router()
        pc = room.pc(room.image(), UEFI)
        pc.await_joined()

Nobody can log in to such a PC. A test has its screen, its buttons and the cluster.
Pictures of the screens stay in the folder `screens` of the tests' cache.
"""

import hashlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from pathlib import Path

from tests.support import requires
from tests.support.helpers import CHECKOUT, cache_folder, until
from tests.support.machines import netlab
from tests.support.machines.bare_lan import bare_lan
from tests.support.machines.old_computer import BOOT_S, QEMU

OVMF = "/usr/share/OVMF/"
# A firmware's code and its variables.
BIOS = ()
UEFI = "OVMF_CODE_4M.fd", "OVMF_VARS_4M.fd"
SECURE_BOOT = "OVMF_CODE_4M.ms.fd", "OVMF_VARS_4M.ms.fd"
UEFI_32 = "OVMF32_CODE_4M.secboot.fd", "OVMF32_VARS_4M.fd"
TEXT_MEMORY = {"val": 0xB8000, "size": 2 * 80 * 25}


@lru_cache()
def cache():
    """Return the tests' cache, once it has a base system. The LAN has no mirror."""
    found = str(cache_folder())
    code = "from commands.boot.base_system import provided\nwith provided(): pass"
    environ = {**os.environ, "XDG_CACHE_HOME": found}
    subprocess.run([sys.executable, "-c", code], cwd=CHECKOUT, env=environ, check=True)
    return Path(found)


class StickPc:
    """A PC with a disk of its own and a clock that is years behind."""

    def __init__(self, lan, number, image, firmware, card, cpu):
        self.name, self._lan = f"pc-00000{number}", lan
        self._folder, self._process = lan.scratch / self.name, None
        self._folder.mkdir()
        (self._folder / "serial").touch()  # The emulator makes it after its socket.
        self._disk = self._folder / "disk"
        netlab.run("mke2fs", "-q", "-t", "ext4", str(self._disk), "16M")
        self._first_checksum = self._checksum()
        shutil.copy(str(image), str(self._folder / "stick"))
        lan.add_tap(f"vm{number}")
        self._options = f"""-accel tcg -cpu {cpu} -m 1024 -nodefaults -display none
            -vga std -qmp unix:qmp,server,nowait -rtc base=2009-01-01
            -serial file:serial
            -drive file=disk,format=raw,if=ide -device usb-ehci,id=usb
            -drive file=stick,format=raw,if=none,id=image
            -device usb-storage,bus=usb.0,drive=image,id=stick,bootindex=0
            -netdev tap,id=lan,ifname=vm{number},script=no,downscript=no"""
        self.card = {"netdev": "lan", "mac": f"52:54:00:00:00:0{number}", "id": "card"}
        if card:
            details = ",".join("%s=%s" % pair for pair in self.card.items())
            self._options += f" -device {card},romfile=,{details}"
        else:
            self._options += " -device piix3-usb-uhci,id=slow"
        if firmware:
            shutil.copy(OVMF + firmware[1], str(self._folder / "variables"))
            self._options += f""" -machine q35,smm=on
                -drive if=pflash,format=raw,readonly=on,file={OVMF}{firmware[0]}
                -drive if=pflash,format=raw,file=variables"""

    def _checksum(self):
        return hashlib.sha256(self._disk.read_bytes()).hexdigest()

    def is_disk_untouched(self):
        return self._checksum() == self._first_checksum

    def switch_on(self):
        self._lan.prove_closed()
        command = ["ip", "netns", "exec", self._lan.switch, QEMU]
        self._process = subprocess.Popen(
            command + self._options.split(), cwd=self._folder
        )
        until("the emulator runs", (self._folder / "qmp").exists)

    def cut_power(self):
        self._process.kill()
        self._process.wait()

    def press_power_button(self):
        self.order("system_powerdown")
        self.await_off()

    def await_off(self):
        assert self._process.wait(BOOT_S) == 0

    def remove_stick(self):
        self.order("device_del", id="stick")
        drives = lambda: [d["device"] for d in self.order("query-block")]  # noqa: E731
        until("the stick is out", lambda: "image" not in drives())

    def order(self, command, **arguments):
        """Send a command to the emulator, and return its answer."""
        with socket.socket(socket.AF_UNIX) as line, line.makefile() as answers:
            line.connect(str(self._folder / "qmp"))
            for name, given in ("qmp_capabilities", {}), (command, arguments):
                line.sendall(json.dumps({"execute": name, "arguments": given}).encode())
                found = map(json.loads, answers)
                answer = next(a for a in found if a.keys() & {"return", "error"})
                assert "return" in answer, answer
            return answer["return"]

    def photograph(self, title):
        path = cache() / "screens" / f"{title}.png"
        path.parent.mkdir(exist_ok=True)
        self.order("screendump", filename=str(path), format="png")

    def await_screen(self, text):
        """Wait for a text, and return all. Only a BIOS's screen can be read."""

        def screen():
            self.order("pmemsave", filename="text", **TEXT_MEMORY)
            shown = (self._folder / "text").read_bytes()[::2].decode("cp437")
            return text in shown and shown

        shown = until("the screen says: " + text, screen, BOOT_S)
        self.photograph(text)
        return shown

    def serial_text(self):
        """Return what UEFI and GRUB have shown, which UEFI copies to a serial port."""
        raw = (self._folder / "serial").read_text("latin-1")
        return re.sub(r"\x1b\[[0-9;=]*[a-zA-Z]", "", raw)

    def row(self):
        """Return its row of the laptop's `leoronic nodes`, or {}."""
        rows = self._lan.first.members().values()
        return next((row for row in rows if row["name"] == self.name), {})

    def await_joined(self):
        until(
            f"{self.name} is ready", lambda: self.row().get("state") == "ready", BOOT_S
        )

    def run(self, command):
        """Return the output of a seven-field task on this PC."""
        laptop = self._lan.first
        task = laptop.add(command, "worker:is " + self.name)
        assert laptop.wait(task, seconds=BOOT_S) == 0, laptop.row(task)
        return laptop.output(task).decode()


class Classroom:
    def __init__(self, lan, stack):
        self.laptop, self._lan, self._stack, self._count = lan.first, lan, stack, 0
        folder = self.laptop.folder(".cache")
        shutil.copytree(str(cache() / "leoronic"), str(folder / "leoronic"))
        self.laptop.own(folder)

    def image(self, options=""):
        """Have the laptop's user make an image, and return its path."""
        print(self.laptop.check(f"cd; leoronic boot_image stick.img {options}"))
        return self.laptop.user_home / "stick.img"

    def start_router(self):
        """It gives out addresses, but neither a route nor a name server."""
        router = self._lan.machine()
        options = f"""--no-daemon --conf-file=/dev/null --port=0 --leasefile-ro
            --no-ping --quiet-dhcp
            --dhcp-range={netlab.NET}100,{netlab.NET}200 --dhcp-option=option:router"""
        process = subprocess.Popen([*router.prefix, "dnsmasq", *options.split()])
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def pc(self, image, firmware=BIOS, card="e1000", cpu="core2duo"):
        """Switch on one more PC."""
        self._count += 1
        pc = StickPc(self._lan, self._count, image, firmware, card, cpu)
        pc.switch_on()
        self._stack.callback(pc.cut_power)
        return pc


@contextmanager
def classroom():
    """Yield a room with a laptop whose node runs, and as yet no router."""
    requires.programs(QEMU, "mmdebstrap", "mcopy", "dnsmasq", "convert")
    requires.as_root(os.path.exists(OVMF + UEFI_32[0]), "needs ovmf and ovmf-ia32")
    with bare_lan(is_drained=False) as lan, ExitStack() as stack:
        yield Classroom(lan, stack)
