"""The guide, typed into a terminal of 80 x 24 from setting up to removing everything.

No line that Leoronic prints on the way may need a term of the reference.
"""

import re
from contextlib import ExitStack, closing

import pytest

from tests.support import requires
from tests.support.helpers import until
from tests.support.machines.new_lan import new_lan
from tests.support.machines.terminals import PROMPT, Shell
from tests.support.manual_examples import (
    GUIDE,
    JARGON,
    TYPES,
    examples,
    fenced,
    install_program,
    remove_program,
)
from tests.support.tiers import extra

pytestmark = pytest.mark.timeout(1800)  # with debootstrap
LABEL = """
import pathlib, socket
model = pathlib.Path("~/.cache/huggingface/hub/model").expanduser()
if not model.exists():
    model.parent.mkdir(parents=True)
    model.write_text("downloaded by " + socket.gethostname())
    model.chmod(0o600)
print(model.read_text())
"""
# For recipes, CI takes the stricter form.
as_a_program = pytest.mark.parametrize("form", ["program", extra("function")])


def commands(title):
    shown = [command for command, _ in examples(GUIDE[title])]
    return shown or fenced("sh", GUIDE[title])[0].replace("\\\n", "").splitlines()


@pytest.fixture(scope="module")
def lan(tmp_path_factory):
    with new_lan(tmp_path_factory.mktemp("keys")) as lan:
        lan.first.check("cp -r ~/leoronic ~/downloaded")
        yield lan


@pytest.fixture(params=["function", extra("program")])
def form(request):
    return request.param


@pytest.fixture
def type_(lan, form):
    """Start the laptop; yield a function that types lines and returns the screen."""

    def type_lines(*lines, code=0):
        start = len(shell.lines())
        for line in lines:
            shell.type(line)
            assert shell.expect(PROMPT)[1] == str(code), line
        screen = "\n".join(shell.lines()[start:-1])
        assert "--all" in line or not JARGON.findall(screen), screen
        assert not re.findall(r" leoronic_[a-z]", screen), screen
        return screen

    lan.first.check("cp -rT ~/downloaded ~/leoronic")
    with closing(Shell(lan.first)) as shell, ExitStack() as stack:
        if form == "program":
            install_program(lan.first.user_home / "tools", "../../leoronic")
            stack.callback(remove_program, lan.first.user_home / "tools")
        shell.expect(PROMPT)
        started = type_lines("cd", *commands("Setting up")[:2])
        assert TYPES[form] in type_lines("type -t leoronic")
        assert "leoronic join" in started
        assert not re.search("comrade|ghost|tasks run in|copy it to", started)
        yield type_lines
        type_lines("cd", *commands("Removing everything"))
    for machine in lan.all:
        until("it is gone", lambda m=machine: not [*m.user_home.glob("*leoronic*")])


@pytest.mark.ci
def test_everyday_jobs_beside_a_machine_that_has_only_its_own_programs(type_, lan):
    requires.programs("convert")
    type_("leoronic join --set VIEW=off ann@old3")
    assert "comrade" not in type_(commands("Setting up")[2])
    assert "all is well" in type_(*commands("Checking the machines"))
    assert "already running" in type_("leoronic", code=100)
    assert "leoronic --background" in type_("leoronic start", code=100)
    refusal = type_(commands("Starting at boot")[1], code=1)
    assert "Install cron" in refusal and "not joined" not in refusal
    assert "LEORONIC_PORT" in type_("leoronic --help --all")
    usage = type_("leoronic --help")
    assert " map " in usage and " join " in usage and usage.count("\n") < 22

    type_("cd $(mktemp -dp ~)", "echo true >s.sh")
    for option in ("", "--programs node"):
        said = type_(
            f"leoronic map {option} 'bash s.sh ; convert -version >{{}}' -- 1 2"
        )
        assert "without notice" not in said

    for title, text in GUIDE.items():
        for command, shown in examples(text):
            screen = type_(command)
            data = re.findall(r"(?m)^[\w. ]+$", shown)
            assert all(line in screen for line in data), (title, command)
    # Any of them may have run the seven-field task, and `leave` would keep its file.
    for machine in lan.all:
        machine.check("rm -f ~/leoronic-work/sorted")
    assert "merged" in type_("leoronic logs --stderr 'pears[b.txt]'")
    type_(*commands("Recipes"), *commands("Closing the laptop"), "leoronic jobs")

    type_(
        "chmod 600 .extra", *commands("Getting a machine back"), "leoronic resume old2"
    )
    type_("leoronic add bash mix.sh a.txt")
    until("it has moved", lambda: "only old1" in type_("leoronic why last"))
    type_("leoronic jobs", "leoronic undrain", "leoronic wait")
    assert "did not count" in type_(*commands("When a run lacks something"))


@pytest.mark.ci
def test_the_slips_of_a_newcomer(type_):
    type_(commands("Setting up")[2], "mkdir -p slips; cd slips")
    assert "Does any file match" in type_("leoronic map cat -- *.csv", code=1)
    type_("leoronic map --name parts false -- 1 2", code=1)
    assert "Did you mean parts?" in type_("leoronic why part", code=1)
    assert "leoronic retry parts" in type_("leoronic retry last")
    assert "Type it again" in type_("leoronic run --after parts true", code=1)
    assert "was added, but" in type_("leoronic add --name next --after parts true")
    assert "leoronic retry" in type_("leoronic pause", "leoronic why next")
    assert "needs a fix" in type_("leoronic join --fix")
    assert "ssh old2" in type_("leoronic run --on old2 bash", code=2)
    assert "name or tag old22" in type_("leoronic add --name next --on old22 true")
    assert "cancelled 2 tasks" in type_("leoronic cancel next", "leoronic resume")


@pytest.mark.ci
@as_a_program
def test_a_downloaded_model(type_, lan, form):
    folder = lan.first.folder("texts-" + form)
    (folder / "label.py").write_text(LABEL)
    type_(commands("Setting up")[2], "leoronic drain", "mkdir -pm 700 ~/.cache")
    type_(f"cd {folder.name}; touch first.txt second.txt")
    type_(*commands("A downloaded model"))
    assert [p.read_text() for p in folder.glob("*.label")] == [
        "downloaded by old1\n"
    ] * 2


@pytest.mark.ci
@as_a_program
def test_a_second_person(type_, lan, form):
    invitation, job = fenced("sh", GUIDE["A second person"])
    type_(invitation.strip().replace("bob@laptop2", "ann@old2 ann@old3"))
    type_("leoronic drain old2")
    second = lan.all[1]
    folder = second.folder("his-" + form)
    lines = f"seq 2 >a.txt\n{job}zcat a.txt.gz; type -t leoronic"
    if form == "program":
        install_program(folder / ".local", "../../../leoronic")
        lines = "unset -f leoronic; PATH=$PATH:$PWD/.local/bin\n" + lines
    assert second.check(lines, folder).split() == ["1", "2", TYPES[form]]
    assert "ann@old2" in type_("leoronic jobs")


@pytest.mark.ci
@as_a_program
def test_a_classroom(type_):
    (line,) = commands("A classroom")
    assert (
        type_(line.replace("lab@pc{01..20}", "ann@old{2..3}")).count("as a ghost") == 2
    )
    settings = type_("leoronic config --node old3 | grep 'NICE\\|HOURS'")
    assert re.search(r"NICE +19 .*\n.*HOURS +17-7 sat sun", settings)
