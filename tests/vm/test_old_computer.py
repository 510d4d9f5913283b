"""What a new user does with a real old computer, from `join` to `leave`."""

import json
import shlex

import pytest

from tests.support.helpers import until
from tests.support.old_computer import ADDRESS, PHOTOS, User, old_computer

AVX = 'int main() { __asm__("vzeroupper"); __builtin_puts("ran"); }'
PLAIN = 'int main() { __builtin_puts("ran"); }'
HOG = "python3 -c 'a = [bytearray(b\"x\") * 2**20 for _ in range(700)]' | cat"


def test_debian_12_from_join_to_leave():
    with old_computer("bookworm") as (laptop, old2):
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

        losses = laptop.told().count("old2 is lost")
        said = user(f"mkdir m; cd m; leoronic_run --retries 0 {shlex.quote(HOG)}", 137)
        assert "out of memory" in said
        assert laptop.told().count("old2 is lost") == losses

        old2.reboot()  # cron starts it
        user.await_old2()
        user(PHOTOS)
        user("cd m; leoronic_add --name cut 'sleep 15; echo whole >result'")
        until("it runs", lambda: laptop.members()[ADDRESS]["running"], 100)
        old2.cut_power()
        old2.switch_on()
        assert user("leoronic_wait cut; cat m/result").endswith("whole\n")

        new = f"cp -r {shlex.quote(str(laptop.program))} new; echo >>new/README.md"
        assert "old2: updated" in user(new + "; leoronic_update new")
        user.leave(old2)


def test_debian_11_gets_a_kernel_and_linger():
    with old_computer("bullseye") as (laptop, old2):
        user = User(laptop)
        said = user("leoronic_join bob@old2; leoronic_doctor; leoronic_drain")
        assert "cannot use your programs" in said and "all is well" not in said
        said = user("echo y | leoronic_join --fix --install bob@old2")
        assert "linux-image-6.1-amd64" in said and "reboot bob@old2" in said
        assert "@reboot" not in old2.sh("crontab -l")[1]
        old2.reboot()  # systemd starts it
        user.await_old2()
        assert "; can use your programs" in user("leoronic_join bob@old2")
        user(PHOTOS)
        user.leave(old2)


def test_debian_13_loads_the_profile_for_apparmor():
    """Only Ubuntu's kernel restricts namespaces, so `join` does not offer this here."""
    from commands.machines import fixes
    from node.view import abilities

    with old_computer("trixie") as (laptop, old2):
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
    with old_computer(suite) as (laptop, old2):
        user = User(laptop)
        old2.check("apt-get install -y --no-install-recommends " + package, "root")
        user("leoronic_join bob@old2; leoronic_run --no-send --on old2 sleep 5")
        advice = user("leoronic_doctor").partition("when idle, do this there:\n")[2]
        old2.check(advice.rpartition("2 nodes")[0] + "sleep 10")
        user(f"leoronic_add_task 0 1 0 true 'worker:is {ADDRESS}' '' 'sleep 200'")
        locks = "systemd-inhibit --list --no-pager"
        until("it holds the lock", lambda: "sleep:idle" in old2.check(locks), 150)


def test_a_very_slow_processor_is_updated_and_keeps_its_views():
    with old_computer("bookworm") as (laptop, old2):
        user = User(laptop)
        user("leoronic_join bob@old2")
        old2.quota.set(0.2)
        new = f"cp -r {shlex.quote(str(laptop.program))} new; echo >>new/README.md"
        assert "old2: updated" in user(new + "; leoronic_update new; leoronic_drain")
        user(PHOTOS)
        assert all(row["view"] for row in json.loads(user("leoronic_nodes --json")))
