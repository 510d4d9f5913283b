"""The Debian package, as Debian's own checker sees it."""

import shutil
import subprocess
import sys

import pytest

from tests.support.helpers import CHECKOUT


@pytest.mark.timeout(300)
@pytest.mark.skipif(not shutil.which("lintian"), reason="needs lintian")
def test_lintian_reports_no_error_and_no_warning(tmp_path):
    build = [sys.executable, str(CHECKOUT / "packaging/build_deb.py"), str(tmp_path)]
    package = subprocess.check_output(build, text=True).strip()
    done = subprocess.run(["lintian", package], stdout=subprocess.PIPE, text=True)
    assert (done.returncode, done.stdout) == (0, "")
