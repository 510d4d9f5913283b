"""What a new user does with a real old computer, from `join` to `leave`."""

import json
import shlex

import pytest

from tests.support.helpers import until
from tests.support.machines.old_computer import (
    ADDRESS,
    PHOTOS,
    Debian,
    User,
    old_computer,
)

AVX = 'int main() { __asm__("vzeroupper"); __builtin_puts("ran"); }'
PLAIN = 'int main() { __builtin_puts("ran"); }'
TYPE_PASSWORD = """export SHELL=/bin/bash UTILITIES=$0; : >screen
await() { until grep -q "$1" screen; do sleep 1; done; }
{ await y/N; echo y; await Password; sleep 1; echo secret; await 'your programs'; } |
    script -qefc 'source "$UTILITIES"; leoronic_join --fix bob@old2' screen"""


def test_debian_12_from_join_to_leave():
    with old_computer(Debian("bookworm")) as (laptop, old2):
        user = User(laptop)
        said = user("leoronic_join --install bob@old2; leoronic_drain")
        assert "starts at boot" in said and "can use your programs" in said
        user(PHOTOS)
        assert "polkit" not in user("leoronic_doctor")

        for name, text, option in ("v3", AVX, ""), ("v2", PLAIN, "-Wl,-z,x86-64-v2"):
            user(f"mkdir {name}; cc -x c {option} -o {name}/p - <<<{shlex.quote(text)}")
            user(f"cd {name}; leoronic_add --name {name} './p 2>&- | sort >out'")
            why = f"leoronic_why {name}"
            until("it is void", lambda w=why: b"too old for p" in laptop.sh(w)[1], 200)
        user("leoronic_why v3; leoronic_undrain; leoronic_wait v3; leoronic_wait v2")
        assert user("cat v3/out v2/out; leoronic_drain") == "ran\nran\n"

        user.outlast_faults(old2)
        user.update()
        user.leave(old2)


def test_debian_11_gets_linger_and_the_advice_to_upgrade():
    with old_computer(Debian("bullseye")) as (laptop, old2):
        user = User(laptop)
        said = user("leoronic_join bob@old2; leoronic_doctor; leoronic_drain")
        assert "cannot use your programs" in said and "all is well" not in said
        assert said.count("upgrade its system") == 2 and "apt-get" not in said
        said = user("echo y | leoronic_join --fix --install bob@old2", 1)
        assert "was not fixed" in said and "upgrade its system" in said
        assert "@reboot" not in old2.ssh("crontab -l")[1].decode()
        old2.reboot()  # systemd starts it
        user.await_old2()
        assert user("mkdir a; cd a; echo 1 >f; leoronic_run cat f 2>&-") == "1\n"
        user.leave(old2)


def test_a_fix_uses_su_for_an_account_that_may_not_use_sudo():
    with old_computer(Debian("bookworm")) as (laptop, old2):
        script = "rm /etc/sudoers.d/user; gpasswd -d bob sudo; chmod 600 /dev/fuse"
        old2.check(script + "; echo root:secret | chpasswd", "root")
        user = User(laptop)
        said = user(TYPE_PASSWORD)
        assert "su -l root" in said and "sudoers" not in said
        assert "; can use your programs" in " ".join(said.split())


def test_debian_13_loads_the_profile_for_apparmor():
    """Only Ubuntu's kernel restricts namespaces, so `join` does not offer this here."""
    from commands.machines import fixes
    from node.view import abilities

    with old_computer(Debian("trixie")) as (laptop, old2):
        user = User(laptop)
        account = fixes.NodeAccount("", "bob", "/home/bob/leoronic/leoronic")
        commands = fixes.for_views(abilities.APPARMOR, account).commands
        old2.check("\n".join(fixes.with_sudo(commands)))
        assert "; can use" in user("leoronic_join bob@old2; leoronic_drain")
        label = "cat /proc/$(cat .leoronic/*/lock | tr -d ' ')/attr/apparmor/current"
        assert old2.check(label).startswith("leoronic-bob")
        user(PHOTOS)
        user.leave(old2)


@pytest.mark.parametrize(
    "suite, package", [("bookworm", "polkitd"), ("bullseye", "policykit-1")]
)
def test_the_doctors_rule_for_polkit_keeps_it_awake(suite, package):
    with old_computer(Debian(suite)) as (laptop, old2):
        user = User(laptop)
        old2.check("apt-get install -y --no-install-recommends " + package, "root")
        user("leoronic_join bob@old2; leoronic_run --no-send --on old2 sleep 5")
        advice = user("leoronic_doctor").partition("when idle, do this there:\n")[2]
        old2.check(advice.rpartition("2 nodes")[0] + "sleep 10")
        user(f"leoronic_add_task 0 1 0 true 'worker:is {ADDRESS}' '' 'sleep 200'")
        locks = "systemd-inhibit --list --no-pager"
        until("it holds the lock", lambda: "sleep:idle" in old2.check(locks), 150)


def test_a_very_slow_processor_is_updated_and_keeps_its_views():
    with old_computer(Debian("bookworm")) as (laptop, old2):
        user = User(laptop)
        user("leoronic_join bob@old2")
        old2.quota.set(0.2)
        user.update()
        user("leoronic_drain")
        user(PHOTOS)
        assert all(row["view"] for row in json.loads(user("leoronic_nodes --json")))
