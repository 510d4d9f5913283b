"""PCs that boot from the image of `leoronic boot_image`."""

import shlex

import pytest

from tests.support.helpers import until
from tests.support.machines.old_computer import BOOT_S, PHOTOS, User
from tests.support.machines.stick_pcs import BIOS, SECURE_BOOT, UEFI, UEFI_32, classroom

DISK_DRIVERS = "libata scsi_mod sd_mod nvme usb-storage uas mmc_block virtio_blk floppy"
FIRMWARE = "rtl_nic/rtl8168d-1.fw tigon/tg3.bin e100/d101m_ucode.bin bnx2/*"
CARDS = (
    "r8169 realtek e100 e1000e tg3 b44 forcedeth sky2 atl1c alx via-rhine r8152 asix"
)


@pytest.fixture
def room():
    with classroom() as room:
        yield room


@pytest.mark.parametrize(
    "firmware, card, option",
    [
        pytest.param(BIOS, "rtl8139", "", id="bios"),
        pytest.param(UEFI, "e1000e", "", id="uefi"),
        pytest.param(SECURE_BOOT, "e1000", "--ghost", id="secure-boot"),
        pytest.param(UEFI_32, "virtio-net-pci", "--ghost", id="uefi-32"),
    ],
)
def test_it_joins_converts_photos_and_leaves_its_disk_alone(
    room, firmware, card, option
):
    user, image = User(room.laptop), room.image(option)
    assert image.stat().st_size < 300e6
    room.start_router()
    pc = room.pc(image, firmware, card)
    pc.await_joined()
    pc.remove_stick()
    user("leoronic drain; leoronic nodes")
    user(PHOTOS)
    assert pc.row()["view"] and pc.row()["role"] == (option[2:] or "comrade")
    assert "2 nodes, all is well" in user("leoronic doctor")  # and so is its clock
    pc.photograph("joined with " + card)

    assert pc.run("id -un; ls /sys/block | grep -v loop; :") == "leoronic\n"
    assert not pc.run(f"/sbin/modinfo -n {DISK_DRIVERS}; type -P sshd; :")
    assert "getty" not in pc.run("cat /proc/[0-9]*/comm; :")
    pc.run(f"/sbin/modinfo {CARDS} && cd /lib/firmware && ls -L {FIRMWARE}")

    user("mkdir w; cd w; leoronic add --name long 'sleep 999'")
    until("it runs", lambda: pc.row()["running"], BOOT_S)
    pc.press_power_button()
    assert not pc.row() and "lost" not in user("leoronic why long")
    assert "1 node, all is well" in user("leoronic cancel long; leoronic doctor")
    assert pc.is_disk_untouched()


@pytest.mark.parametrize("firmware", [BIOS, UEFI_32], ids=["bios", "uefi-32"])
def test_a_32_bit_pc_says_why_it_cannot_start(room, firmware):
    pc = room.pc(room.image(), firmware, cpu="coreduo")
    if firmware:
        until("it explains", lambda: "press Enter" in pc.serial_text(), BOOT_S)
    shown = pc.serial_text() if firmware else pc.await_screen("press Enter")
    pc.photograph("32 bits with " + ("UEFI" if firmware else "a BIOS"))
    assert "This PC has a 32-bit processor" in shown and "Loading" not in shown
    pc.order("set-action", reboot="shutdown")  # The emulator ends at a restart.
    pc.order("send-key", keys=[{"type": "qcode", "data": "ret"}])
    pc.await_off()
    assert pc.is_disk_untouched()


def test_two_pcs_from_one_image_lose_no_task_in_a_power_cut(room):
    user, image = User(room.laptop), room.image()
    room.start_router()
    pcs = [room.pc(image, BIOS), room.pc(image, UEFI)]
    for pc in pcs:
        pc.await_joined()
    assert len(room.laptop.ready()) == 3
    user("leoronic drain; leoronic nodes; mkdir w")
    user("cd w; leoronic map --no-wait --name cut 'sleep 15; echo {} >{}' -- 1 2 3 4")
    until("both work", lambda: all(pc.row()["running"] for pc in pcs), BOOT_S)
    assert pcs[0].row()["address"] in pcs[0].await_screen("running cut")
    assert "is lost" not in room.laptop.told()
    for pc in pcs:
        pc.cut_power()
    until("both are lost", lambda: all(pc.row()["state"] == "lost" for pc in pcs), 60)
    assert "from its stick" in user("leoronic doctor", 1)
    for pc in pcs:
        pc.switch_on()
    assert user("leoronic wait cut; cat w/?").endswith("1\n2\n3\n4\n")
    for pc in pcs:
        pc.await_joined()  # with the same name
    assert len(user("leoronic nodes").splitlines()) == 1 + 3
    user("leoronic stop all")
    for pc in pcs:
        pc.await_off()
        assert pc.is_disk_untouched()


def test_the_screen_says_why_it_has_not_joined(room):
    laptop = room.laptop
    laptop.stop()
    pc = room.pc(room.image(), card=None)
    pc.await_screen("no Ethernet card")
    pc.order("device_add", driver="usb-net", bus="slow.0", **pc.card)
    pc.await_screen("no address")
    pc.press_power_button()

    pc = room.pc(room.image())
    pc.order("set_link", name="card", up=False)
    assert pc.name in pc.await_screen("no cable")
    pc.order("set_link", name="card", up=True)
    pc.await_screen("no address")
    room.start_router()
    pc.await_screen("no cluster")
    laptop.change_program("node/version", "PROTOCOL += 1")
    laptop.start()
    pc.await_screen("a newer protocol")
    laptop.stop()
    laptop.change_program("node/version", "PROTOCOL -= 1")
    laptop.start()
    pc.await_screen("joined, with old1")


def test_it_has_what_it_offers_and_outlives_what_does_not_fit(room):
    user, laptop = User(room.laptop), room.laptop
    room.start_router()
    pc = room.pc(room.image())
    pc.await_joined()
    user("leoronic drain; mkdir w")
    pid = pc.run("cat ~/.leoronic/*/lock")
    memory, disk = (pc.row()[name] >> 20 for name in ("memory_free", "disk_free"))
    hog = "python3 -c 'a = [bytearray(b\"x\") * 2**20 for _ in range(%d)]'"
    fill = f"head -c {disk - 20}M /dev/zero >/tmp/fill"
    both = f"{fill} && {hog % (memory - 10)} && rm /tmp/fill"
    user(f"cd w; leoronic run --retries 0 -m {memory}M {shlex.quote(both)}")
    said = user(f"cd w; leoronic run --retries 0 {shlex.quote(hog % 2000)}", 137)
    assert "out of memory" in said

    # More than the storage holds passes through the store, and through the cache.
    user("mkdir many; for n in $(seq 11); do head -c 40M /dev/urandom >many/$n; done")
    user("cd many; leoronic map 'cksum {}' -- * >~/sums; cksum * | cmp - ~/sums")
    line = "cat $(echo ynam/.. | rev)/* | cksum"
    assert user(f"cd w; leoronic run '{line}'").endswith(user(f"cd w; {line}"))

    large = "head -c 500M /dev/zero 2>&- >big; wc -c <big >size; rm big"
    user(f"cd w; leoronic add --name large '{large}'; leoronic add --name m -m 700M :")
    why = lambda: laptop.check("leoronic why large")  # noqa: E731
    until("it is void", lambda: "run out of room" in why(), BOOT_S)
    assert "memory: needs 700M" in user("leoronic why large; leoronic why m")
    said = user("leoronic undrain; leoronic wait large m; cat w/size; leoronic drain")
    assert str(500 << 20) in said
    user(PHOTOS)
    assert pc.run("cat ~/.leoronic/*/lock") == pid


def test_it_finishes_a_job_while_the_laptop_is_off(room):
    user, laptop = User(room.laptop), room.laptop
    room.start_router()
    pc = room.pc(room.image())
    pc.await_joined()
    user("leoronic drain; mkdir w; cd w; convert -size 400x300 plasma: a.jpg")
    line = "sleep 5; convert a.jpg -resize {}% {}.jpg"
    user(f"cd w; leoronic map --no-wait --name job '{line}' -- $(seq 12)")
    waiting = f"bash {shlex.quote(str(laptop.program))}/leoronic wait job"
    advice = "may be switched off; only diskless PCs go on"
    user(f"""script -qfc {shlex.quote(waiting)} said >/dev/null &
        until grep -qs '{advice}' said; do kill -0 $!; sleep 1; done; kill $!""")
    laptop.stop()
    left = 12 - len(list(laptop.user_home.glob("w/[0-9]*.jpg")))
    pc.await_screen(f"the results of {left} tasks are not home")
    laptop.start()
    user("leoronic wait job; convert w/a.jpg -resize 12% jpg:- | cmp - w/12.jpg")
    assert {row["node"] for row in laptop.rows()} == {pc.name}


def test_it_is_updated_and_returns_after_a_crash(room):
    user = User(room.laptop)
    room.start_router()
    pc = room.pc(room.image())
    pc.await_joined()
    new = f"cp -r {shlex.quote(str(room.laptop.program))} new; echo >>new/README.md"
    assert f"{pc.name}: updated" in user(new + "; leoronic update new")
    crash = "[ -e once ] || { touch once; kill -9 -1 $$; }; echo back"
    assert pc.run(crash) == "back\n"
    pc.await_screen("joined, with old1")
