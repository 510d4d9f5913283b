"""The wheel, a git URL and the .deb, each installed outside the checkout.

pip fetches the build backend and psutil, so these tests need a package index.
tests/lab/setup/test_debian.py installs the .deb on a bare system.
"""

import os
import shutil
import subprocess
import sys
import tarfile
import zipfile

import pytest

from node import program
from node.version import VERSION
from tests.support import requires
from tests.support.helpers import CHECKOUT, copy_program
from tests.support.versions.package_builds import PIP, first_session, install, run

pytestmark = pytest.mark.timeout(300)
SECRET = "the cookie of the user who builds a package"


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Return a copy of the program that has also served as a working directory."""
    folder = copy_program(tmp_path_factory.mktemp("source") / "leoronic")
    (folder / ".leoronic_cookie").write_text(SECRET)
    (folder / "results.py").write_text(SECRET)
    return folder


@pytest.fixture(scope="module")
def wheel(source):
    run(*PIP, "wheel", "--no-deps", "-w", source.parent, source)
    return source.parent / f"leoronic-{VERSION}-py3-none-any.whl"


def modules_in(package):
    return {path.relative_to(package) for path in package.rglob("*.py")}


def test_the_list_of_program_files_covers_the_repository():
    requires.history()
    git = ["git", "-c", "safe.directory=*", "-C", CHECKOUT]
    tracked = run(*git, "ls-files").splitlines()
    wanted = {path for path in tracked if not path.startswith((".", "tests/"))}
    assert wanted - set(program.list_files()) == set()


@pytest.mark.slow
def test_the_wheel_puts_only_clients_on_the_import_path_and_holds_no_secret(wheel):
    with zipfile.ZipFile(str(wheel)) as archive:
        names = archive.namelist()
        assert not [name for name in names if SECRET.encode() in archive.read(name)]
    assert all("leoronic" in name.split("/")[0] for name in names)
    assert f"leoronic-{VERSION}.data/data/share/man/man1/leoronic.1" in names


@pytest.mark.slow
def test_a_wheel_works_through_links_like_those_of_pipx_and_keeps_its_cookie(
    wheel, tmp_path
):
    venv, links = tmp_path / "v env", tmp_path / "bin"
    install(venv, wheel)
    run(venv / "bin/python", "-I", "-c", "import psutil")
    links.mkdir()
    for name in ("leoronic", "leoronic_utilities"):
        (links / name).symlink_to(venv / "bin" / name)
    env = first_session(tmp_path, links, venv / "bin/python")
    cookie = (tmp_path / "home/.leoronic_cookie").read_text()

    install(venv, wheel, "--force-reinstall", "--no-deps")
    script = "leoronic --background >&2; p=$(sed -n 3p ~/.leoronic/*/control); "
    script += "head -zn1 /proc/$p/cmdline; leoronic stop"
    interpreter = run("bash", "-c", script, cwd=str(tmp_path / "work"), env=env)
    assert interpreter == f"{venv}/bin/python3\0"  # the one that has psutil
    assert (tmp_path / "home/.leoronic_cookie").read_text() == cookie
    assert not list(venv.rglob(".leoronic_cookie"))


@pytest.mark.slow
def test_a_git_url_works(tmp_path):
    requires.programs("git")
    source = copy_program(tmp_path / "leoronic")
    git = ["git", "-C", source, "-c", "user.name=Ann", "-c", "user.email=a@example.org"]
    for words in (["init"], ["add", "."], ["commit", "-m", "Everything"]):
        run(*git, *words)
    venv = tmp_path / "venv"
    install(venv, f"git+file://{source}", "--no-deps")
    first_session(tmp_path, venv / "bin", venv / "bin/python")


@pytest.mark.slow
def test_the_python_client_can_still_be_installed_alone(source, tmp_path):
    shutil.copytree(str(source / "python"), str(tmp_path / "python"))
    install(tmp_path / "venv", tmp_path / "python", "--no-deps")
    python = tmp_path / "venv/bin/python"
    run(python, "-I", "-c", "from leoronic import Cluster")
    (installed,) = tmp_path.glob("venv/lib/*/site-packages/leoronic")
    assert modules_in(installed) == modules_in(source / "python/leoronic")


@pytest.mark.slow
def test_the_debian_package_holds_a_working_program(source, tmp_path):
    if not shutil.which("dpkg-deb"):
        pytest.skip("dpkg-deb is not installed")
    build = sys.executable, source / "packaging/build_deb.py", tmp_path
    package = run("env", "DEBFULLNAME=Ann", "DEBEMAIL=a@example.org", *build).strip()
    assert run("dpkg-deb", "-f", package, "Maintainer") == "Ann <a@example.org>\n"
    assert run("dpkg-deb", "-f", package, "Architecture") == "all\n"
    with open(str(tmp_path / "files.tar"), "wb") as file:
        subprocess.run(["dpkg-deb", "--fsys-tarfile", package], stdout=file, check=True)
    with tarfile.open(str(tmp_path / "files.tar")) as archive:
        modes = {(member.uid, member.mode) for member in archive}
    assert modes == {(0, 0o644), (0, 0o755)}

    run("dpkg-deb", "-x", package, tmp_path)
    usr = tmp_path / "usr"
    assert (usr / "share/man/man1/leoronic.1.gz").exists()
    assert (usr / "lib/systemd/user/leoronic.service").exists()
    copyright_ = (usr / "share/doc/leoronic/copyright").read_text()
    assert "No licence has been chosen" in copyright_
    more = {
        "PYTHONPATH": str(usr / "lib/python3/dist-packages"),
        "LEORONIC_PYTHON": os.environ["LEORONIC_PYTHON"],
    }
    env = first_session(tmp_path, usr / "bin", sys.executable, **more)
    script = "source $0; COMP_WORDS=(leoronic get_q) COMP_CWORD=1; leoronic__complete; "
    script += 'echo "${COMPREPLY[@]}"; complete -p leoronic'
    completion = usr / "share/bash-completion/completions/leoronic"
    printed = run("setsid", "bash", "--norc", "-ic", script, completion, env=env)
    assert printed == "get_queue\ncomplete -o default -F leoronic__complete leoronic\n"


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd")
def test_systemd_accepts_the_packages_unit_and_that_of_install(tmp_path):
    packaged = (CHECKOUT / "packaging/debian/leoronic.service").read_text()
    packaged = packaged.replace("/usr/bin/leoronic", shutil.which("bash"))
    work = tmp_path / 'an "odd" 100% $name'
    work.mkdir()
    (tmp_path / "systemctl").symlink_to(shutil.which("true"))
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "LEORONIC_HOURS": "22-7 sat"}
    env.update(HOME=str(tmp_path), XDG_RUNTIME_DIR=str(tmp_path))
    shown = run("bash", CHECKOUT / "leoronic", "--install", cwd=str(work), env=env)
    written = shown[shown.index("[Unit]") : shown.index("default.target")]

    def complaints(text):
        unit = tmp_path / "leoronic.service"
        unit.write_text(text)
        verify = ["systemd-analyze", "--user", "--man=no", "verify", str(unit)]
        done = subprocess.run(verify, env=env, capture_output=True, text=True)
        lines = done.stderr.splitlines()
        return done.returncode, [line for line in lines if unit.name in line]

    assert complaints(packaged) == complaints(written + "default.target\n") == (0, [])
    assert complaints(packaged.replace("KillMode=mixed", "KillMode=wrong"))[1]
