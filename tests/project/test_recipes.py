"""The recipes and the README's job, typed as the pages have them, on tiny inputs.

CI types them with `leoronic` as a program, and the extra tier as a function.
"""

import gzip
import http.server
import os
import re
import zipfile

import pytest

from node.config import homes
from tests.support import requires
from tests.support.clusters.nodes import PATIENCE_S, Member
from tests.support.helpers import CHECKOUT, until
from tests.support.manual_examples import (
    GUIDE,
    MORE_RECIPES,
    TYPES,
    examples,
    fenced,
    install_program,
)
from tests.support.tiers import extra

pytestmark = pytest.mark.slow

TITLES = list(GUIDE)
RECIPES = TITLES[
    TITLES.index("Recipes") + 1 : TITLES.index("What happens to your files")
]
RECIPES += MORE_RECIPES
README = (CHECKOUT / "README.md").read_text("utf-8")


def recipe(title, kind="sh"):
    (block,) = fenced(kind, GUIDE[title])
    return block


@pytest.fixture(scope="module")
def node():
    with Member(env={"LEORONIC_CORES": "2"}) as member:
        yield member


@pytest.fixture(params=["program", extra("function")])
def form(request):
    return request.param


@pytest.fixture
def home(tmp_path, form):
    (tmp_path / "leoronic").symlink_to(CHECKOUT)
    if form == "program":
        install_program(tmp_path)
    return tmp_path


@pytest.fixture
def folder(home):
    (home / "work").mkdir()
    return home / "work"


@pytest.fixture
def bash(node, home, folder):
    """Return a function that types lines, which must succeed, for their output."""
    python = os.path.dirname(os.environ["LEORONIC_PYTHON"])
    shell = {"HOME": str(home), "PATH": f"{home}/bin:{python}:{os.environ['PATH']}"}

    def type_lines(lines, **env):
        code, out, err = node.sh("set -e\n" + lines, cwd=folder, env={**shell, **env})
        assert code == 0, (lines, out, err)
        return out.decode()

    return type_lines


def test_every_recipe_has_a_test():
    names = {"test_" + title.lower().replace(" ", "_") for title in RECIPES}
    files = (
        CHECKOUT / "tests/lab" / name
        for name in (
            "setup/test_guide.py",
            "bare_machines/test_blender.py",
            "bare_machines/test_office.py",
        )
    )
    on_a_lan = [n for file in files for n in re.findall(r"def (\w+)", file.read_text())]
    assert names and names <= {*globals(), *on_a_lan}


def test_a_variable_that_is_not_exported_is_sent_or_the_advice_sends_it(bash, form):
    assert bash("type -t leoronic") == TYPES[form] + "\n"
    line = "film='a b'; leoronic run --env film 'echo \"$film\"'"
    said = bash(line + " 2>&1 || echo $?")
    if form == "program":
        assert "not exported" in said and said.endswith("\n2\n")
        said = bash(line.replace("--env film", re.search(r"Write (\S+ \S+)", said)[1]))
    assert said == "a b\n"


def test_the_readmes_first_command(bash):
    printed = bash("cd ~/leoronic\n" + fenced("sh", README)[0].splitlines()[0])
    assert printed == bash("cd ~/leoronic; for f in docs/*.md; do wc -l $f; done")


@pytest.mark.parametrize("form", ["function"])  # These shells get an alias instead.
@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_the_readmes_line_for_other_shells(bash, home, shell):
    requires.programs(shell)
    (line,) = re.findall("`(alias .*?)`", README)
    (home / "my copy").symlink_to(CHECKOUT)
    add = 'leoronic add_task 1024 1 1024 false "" "" "echo hello world" >/dev/null'
    lines = [line, "cd", add, "leoronic get_output --follow last"]
    (home / "typed").write_text("".join(each + "\n" for each in lines))
    assert bash(f"cd ~/'my copy'; {shell} ~/typed") == "hello world\n"
    said = bash(f"cd ~/leoronic; {shell} -c 'source leoronic_utilities' 2>&1 || true")
    lines[0] = re.search("type: (alias .*)", said)[1].replace("FOLDER", str(CHECKOUT))
    (home / "typed").write_text("".join(each + "\n" for each in lines))
    assert bash(f"{shell} ~/typed") == "hello world\n"


def test_the_readmes_photos(bash, home):
    requires.programs("convert")
    bash("mkdir -p ~/bin ~/photos; convert -size 8x4 xc:red xc:blue ~/photos/%d.jpg")
    desktop = home / "bin/notify-send"  # The real one needs a desktop.
    desktop.write_text('#!/bin/sh\necho "$1" >>~/shown\n')
    desktop.chmod(0o755)
    job = "\n".join(command for command, _ in examples(README)[-2:])
    bash(job + "\nuntil [ -s ~/shown ]; do sleep 0.1; done")
    assert (home / "shown").read_text() == "2 photos done, 0 failed\n"
    assert bash("identify -format '%wx%h ' ~/photos/small/*") == "4x2 4x2 "


def test_photos(bash, folder):
    requires.programs("convert")
    bash("convert -size 3200x8 xc:red 'a b.jpg'\n" + recipe("Photos"))
    first = (folder / "small/a b.jpg").stat().st_mtime_ns
    bash("convert -size 8x4 xc:blue new.jpg\n" + recipe("Photos"))
    assert bash("identify -format '%wx%h ' small/*") == "1600x4 8x4 "
    assert (folder / "small/a b.jpg").stat().st_mtime_ns == first


def test_video(bash):
    requires.programs("ffmpeg")
    bash("ffmpeg -f lavfi -i testsrc=d=1:r=3:s=32x32 -c:v mjpeg 'a b.mov'")
    bash(recipe("Video"))
    probe = "ffprobe -show_entries stream=width,nb_frames -of csv=p=0 'a b.mp4'"
    assert bash(probe) == "32,3\n"


FILMS = {  # the seconds of the picture, and how it is encoded
    # Its frames refer across keyframes, and its last part has sound but no frame.
    "long.mov": (120, "-g 24 -x264-params open-gop=1"),
    # It has no index of keyframes, and its picture begins after its sound.
    "a b.m2ts": (70, "-c:v libx264 -g 11 -ar 32000 -vf setpts=PTS+1/TB"),
    "variable.mkv": (70, "-vf \"select='not(between(t,57,63)+lt(t,30)*mod(n,3))'\""),
}


def convert_film(bash, name, seconds, options):
    requires.programs("ffmpeg")
    picture = f"-f lavfi -i testsrc=d={seconds}:r=7/3:s=32x32"
    sound = f"-f lavfi -i sine=d={seconds}.1:r=8000"
    bash(f"ffmpeg {picture} {sound} -fps_mode vfr {options} '{name}'")
    lines = recipe("One long video").replace("long.mov", f"'{name}'")
    return bash(lines + "\necho $?")


@pytest.mark.parametrize("name", FILMS)
def test_one_long_video(bash, name):
    def times(film):
        entries = "-select_streams v -show_entries frame=pts_time:format=start_time"
        printed = bash(f"ffprobe {entries} -of default=nw=1 '{film}'")
        *frames, first = map(float, re.findall(r"_time=(.*)", printed))
        return [at - first for at in frames]

    assert convert_film(bash, name, *FILMS[name]) == "all frames are there\n0\n"
    assert times("long.mp4") == pytest.approx(times(name), abs=0.01)
    sound = "ffprobe -select_streams a -show_entries stream=duration -of csv=p=0"
    assert round(float(bash(sound + " long.mp4"))) == FILMS[name][0]


def test_the_last_line_for_a_long_video_notices_lost_frames(bash):
    printed = convert_film(bash, "a.ts", 90, "-c:v libx264 -g 180 -sc_threshold 0 -an")
    assert "< 210\n" in printed and printed.endswith("\n1\n")


def test_one_large_file(bash, folder):
    (folder / "total.py").write_text(
        "import csv, sys; print(sum(int(r['n']) for r in csv.DictReader(sys.stdin)))"
    )
    bash("seq -f 'GET / %g -' 10000 >access.log")
    (folder / "sales.csv").write_text("n,note\n" + f"2,{'x' * 999}\n" * 11_000)
    bash(recipe("One large file"))
    assert (folder / "missing.log").read_text() == "GET / 404 -\n"
    first, second = map(int, (folder / "totals.txt").read_text().split())
    assert first + second == 22_000


def test_a_library(bash, home):
    requires.programs("ffmpeg")
    film = "-f lavfi -i testsrc=d=1:r=9:s=640x480 -c:v rawvideo -pix_fmt yuv420p"
    bash(f"mkdir -p films/old; ffmpeg {film} 'films/old/a b.mkv'")
    night, morning = fenced("sh", GUIDE["A library"])
    night = "exec 2>&1\n" + night.replace("/mnt/usb", "../usb")
    (home / "usb").mkdir()
    assert "read in place" in bash(night)
    probe = "ffprobe -show_entries stream=nb_frames -of csv=p=0 ../usb/films/old/*.mp4"
    assert bash(probe) == "9\n"
    assert "ffmpeg -v error -y -i {}" in bash("exec 2>&1\n" + morning)
    assert "skipping 1 value" in bash(night)
    bash("rm -r ../usb/films; " + night.replace("--resume", "--remake"))
    assert bash(probe) == "9\n"


def test_a_venv(bash, folder):
    wheel = "adder-1-py3-none-any.whl"
    metadata = {
        "METADATA": "Metadata-Version: 2.1\nName: adder\nVersion: 1\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(folder / wheel, "w") as archive:
        archive.writestr("adder.py", "def add(path): return sum(map(int, open(path)))")
        for name, text in metadata.items():
            archive.writestr("adder-1.dist-info/" + name, text)
    (folder / "requirements.txt").write_text("./" + wheel)
    (folder / "analyse.py").write_text(
        "import adder, sys; print(adder.add(sys.argv[1]))"
    )
    bash("mkdir data; seq 3 >data/a.csv; seq 4 >data/b.csv")
    bash(recipe("A venv"), PIP_NO_INDEX="1", PIP_DISABLE_PIP_VERSION_CHECK="1")
    assert bash("cat data/a.out data/b.out") == "6\n10\n"


def test_a_python_function(bash):
    assert bash(recipe("A Python function")) == "328350\n"


def test_a_sweep(bash, folder):
    (folder / "train.py").write_text("import sys; print(*sys.argv[2::2])")
    bash(recipe("A sweep"))
    scores = [f"{rate} {seed}" for rate in (0.1, 0.01) for seed in (1, 2, 3)]
    assert (folder / "scores.txt").read_text().splitlines() == scores


def test_a_chain(bash, folder):
    (folder / "a.txt").write_text("pear\nfig\n")
    (folder / "b.txt").write_text("pear\n")
    bash(recipe("A chain"))
    assert (folder / "counts").read_text().split() == ["1", "fig", "2", "pear"]


def test_a_nightly_job(bash, folder):
    (folder / "a.log").write_text("today\n")
    line = recipe("A nightly job")
    # In this zone it is about noon, so 22:00 cannot arrive during the test.
    noon = "export TZ=ZZZ$(($(date -u +%-H) - 12))\n"
    assert "it starts in" in bash(noon + line + "leoronic why tonight")
    bash("leoronic del_task tonight")
    assert not (folder / "a.log.gz").exists()
    bash(line.replace("22:00", "+1s").replace("tonight", "soon") + "leoronic wait soon")
    assert bash("zcat a.log.gz") == "today\n"


def test_a_nightly_job_from_cron(bash, node, form):
    line = recipe("A nightly job", "crontab").split(None, 5)[5]
    if form == "program":  # as the page says for a package
        path = bash("rm ~/leoronic; type -p leoronic").strip()
        line = line.replace("bash ~/leoronic/leoronic", path)
    assert "%" not in line  # cron would end the command there
    for day in ("Monday", "Tuesday"):
        bash(f"mkdir -p ~/logs; echo {day} >~/logs/a.log")
        bash('PATH=/usr/bin:/bin /bin/sh -c "$LINE"', LINE=line)
        assert bash("zcat ~/logs/*.gz*") == day + "\n"
        bash("leoronic_stop")  # as a reboot would
        until("it has ended", lambda: not homes.is_in_use(str(node.home)))
    node.start()


def test_a_notification(bash, folder):
    requires.programs("curl")
    posted = []

    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            posted.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    for name in ("a.gz", "b.gz"):
        (folder / name).write_bytes(gzip.compress(b"whole"))
    (folder / "c.gz").write_bytes(b"damaged")
    with http.server.HTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.timeout = PATIENCE_S
        bash(recipe("A notification"), WEBHOOK=f"http://127.0.0.1:{server.server_port}")
        server.handle_request()
    assert posted == [b"check: 2 good, 1 bad"]


@pytest.mark.parametrize("form", ["function", extra("program")])
def test_a_build(bash, folder):
    requires.programs("make", "gcc")
    (folder / "Makefile").write_text("hello: hello.o\n")
    (folder / "hello.c").write_text("int main() { return 0; }\n")
    source = fenced("sh", GUIDE["Setting up"])[0].splitlines()[0]
    (folder / "typed").write_text(f"{source}\n{recipe('A build')}")
    # Without a program, that line offers make the one in commands/setup/on_path.
    printed = bash("bash --norc -i typed 2>&1; ./hello; make -q")
    assert printed.count("leoronic run gcc") == 2 and "leoronic:" not in printed
