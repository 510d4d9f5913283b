"""The library job on Debian's own kernels, with the library on Samba and on NFS."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.support.helpers import until
from tests.support.machines.file_server import CLIENT_PACKAGES, SERVER, FileServer
from tests.support.machines.old_computer import Debian, User, two_emulated
from tests.support.manual_examples import GUIDE, fenced

RECIPE = fenced("sh", GUIDE["A library"])[0].strip()
# The first renames a new file over its input, and the second writes into it.
EDITS = "{ cat {}; echo new; } >{}.tmp && mv {}.tmp {}", "echo more >>{}"
REPLACING = [
    f"find films -name '*.mkv' | leoronic map --resume --no-copy '{edit}'"
    for edit in EDITS
]
FILMS = 8
PREPARE = f"""mkdir -p given/films/{{a,'b c'}} converted; cd given
for n in $(seq {FILMS}); do
    folders=(a 'b c' .) colour=color=0x${{n}}0${{n}}0ff:s=320x240:d=1.6
    ffmpeg -v error -f lavfi -i $colour -c:v rawvideo "films/${{folders[n % 3]}}/$n.mkv"
done
cp -r . ../edited
for film in films/{{,*/}}*.mkv; do
    mkdir -p "../converted/${{film%/*}}"
    ffmpeg -v error -y -i "$film" -crf 28 "../converted/${{film%.*}}.mp4"
    printf 'new\\nmore\\n' >>"../edited/$film"
done"""


class Library:
    """The laptop's user, with the library at /mnt/nas and its results at /mnt/usb."""

    def __init__(self, kind, laptop, old2, nas):
        self.kind, self.laptop, self.old2, self.nas = kind, laptop, old2, nas
        self.user = User(laptop)
        self._mounted = (), ""

    def mount(self, *clients, share="library"):
        """Mount the shares anew, and only on these machines."""
        for client in self._mounted[0]:
            client.check("umount /mnt/nas /mnt/usb; rmdir /mnt/nas /mnt/usb", "root")
        for client in clients:
            self.nas.mount(client, self.kind, share, "/mnt/nas")
            self.nas.mount(client, self.kind, "results", "/mnt/usb")
        self._mounted = clients, share

    def begin(self, clients, workers, share="library"):
        """Restore the films, forget all jobs, and let only some machines work."""
        print(f"== {self.kind}: {share} on {len(clients)}; workers: {workers}")
        self.mount(self.laptop)
        self.user("rm -rf /mnt/{nas,usb}/*; cp -r given/films /mnt/nas")
        self.mount(*clients, share=share)
        self.user("leoronic clean --force; leoronic drain laptop; leoronic drain old2")
        self.user("; ".join(f"leoronic undrain {name}" for name in workers))

    def type(self, line, code=0):
        """Type a line at a prompt, in the library."""
        keys = (
            f"source ~/leoronic/leoronic_utilities; cd /mnt/nas\n{line} 2>~/said\nexit"
        )
        prompt = "script -qefc 'bash --norc' /dev/null >/dev/null"
        return self.user(f"trap 'cat said' EXIT; {prompt} <<'END'\n{keys}\nEND", code)

    def check(self, expected, found):
        """Compare files, as the server has them, with those of a local loop."""
        sums = "find . -type f -exec cksum {} + | sort -k3"
        served = self.nas.check(f"cd /srv/{self.kind}/{found}; {sums}")
        assert served == self.laptop.check(f"cd {expected}; {sums}")

    def skips(self, line):
        """Check that a line does nothing after a new mount."""
        clients, share = self._mounted
        self.mount(*clients, share=share)
        assert f"skipping {FILMS} values" in self.type(line)

    def convert(self, run=None):
        (run or self.type)(RECIPE)
        self.check("converted", "results")
        self.skips(RECIPE)

    def edit(self, run=None):
        for line in REPLACING:
            (run or self.type)(line)
            self.skips(line)
        self.check("edited", "library")

    @contextmanager
    def node_in_library(self):
        """Have the laptop's node work in the library, as after a start there."""
        restart = "leoronic stop; cd {}; leoronic --background; leoronic undrain"
        self.user(restart.format("/mnt/nas"))
        yield
        self.user(restart.format("~/work"))

    def type_and_restart(self, line):
        """Type a line, and restart the server as soon as a result is there."""
        self.nas.check("touch begun")
        results = f"find /srv/{self.kind} -name '*.m[pk][4v]' -newer begun"
        with ThreadPoolExecutor() as pool:
            typed = pool.submit(self.type, line)
            until("a result", lambda: typed.done() or self.nas.check(results), 600)
            assert not typed.done(), typed.result()
            self.nas.reboot()
            typed.result()


@contextmanager
def library_on(suite):
    old = Debian(suite, packages=CLIENT_PACKAGES, memory_mb=768)
    own = Debian(suite, packages=(*CLIENT_PACKAGES, "ffmpeg"), memory_mb=1024)
    with two_emulated(own, old, (FileServer, SERVER)) as machines:
        machines[-1].share()
        User(machines[0])("leoronic join bob@old2\n" + PREPARE)
        yield machines


@pytest.mark.parametrize("kind", ["smb", "nfs"])
def test_debian_12_with_each_way_to_mount(kind):
    with library_on("bookworm") as (laptop, old2, nas):
        library = Library(kind, laptop, old2, nas)
        for clients in [laptop], [laptop, old2]:
            for worker in "old2", "laptop":
                library.begin(clients, [worker])
                library.convert()
                library.edit()
        for worker in "old2", "laptop":
            library.begin([laptop], [worker], "archive")
            library.convert()
            library.type(REPLACING[0], 1)
            library.check("given", "library")
        for share in "archive", "library":
            library.begin([laptop], ["laptop"], share)
            with library.node_in_library():
                library.type(RECIPE)
            library.check("converted", "results")
            library.check("given", "library")


@pytest.mark.parametrize("kind", ["smb", "nfs"])
def test_debian_12_with_a_server_that_restarts(kind):
    with library_on("bookworm") as (laptop, old2, nas):
        library = Library(kind, laptop, old2, nas)
        for clients in [laptop], [laptop, old2]:
            library.begin(clients, ["laptop", "old2"])
            library.convert(library.type_and_restart)
            library.edit(library.type_and_restart)


def test_debian_13():
    with library_on("trixie") as (laptop, old2, nas):
        for kind in "smb", "nfs":
            library = Library(kind, laptop, old2, nas)
            for clients, worker in ([laptop], "old2"), ([laptop, old2], "laptop"):
                library.begin(clients, [worker])
                library.convert()
                library.edit()
            library.mount()
