"""An animation is rendered on a machine that has only Python, as it is locally."""

import pytest

from tests.support import requires
from tests.support.machines.bare_lan import Setup, bare_lan
from tests.support.manual_examples import GUIDE, TYPES, fenced, install_program

pytestmark = pytest.mark.timeout(1800)
MAKE_SCENE = """
import os, bpy
scene, cube = bpy.context.scene, bpy.data.objects["Cube"]
scene.render.engine = "CYCLES"
scene.cycles.samples = 4
scene.cycles.use_denoising = False
scene.render.resolution_percentage = 5
scene.render.image_settings.file_format = "BMP"  # A PNG would record the time.
scene.render.filepath = "//frames/"
for frame in 1, 3:
    cube.location.x = frame
    cube.keyframe_insert("location", frame=frame)
bpy.ops.wm.save_as_mainfile(filepath=os.path.abspath("scene.blend"))
"""


@pytest.mark.parametrize("form", TYPES)
def test_an_animation(form):
    requires.programs("blender")
    with bare_lan(Setup(), rate="") as lan:
        laptop, folder = lan.first, lan.first.folder("film")
        (folder / "make.py").write_text(MAKE_SCENE)
        laptop.check("blender -b -P make.py; blender -b scene.blend -f 1..3", folder)
        laptop.check(
            "umask 077; echo secret >~/.config/pulse/cookie"
        )  # as on a desktop
        local = laptop.check("cksum frames/*; rm -r frames", folder)
        assert len({line.split()[0] for line in local.splitlines()}) == 3

        if form == "program":
            install_program(laptop.user_home / "tools", laptop.program)
        (line,) = fenced("sh", GUIDE["An animation"])
        code, _, err = laptop.sh("last=3; " + line, 200, cwd=folder)
        assert code == 0 and b"was moved" not in err and b"dropped" not in err, err
        assert laptop.check("cksum frames/*", folder) == local
