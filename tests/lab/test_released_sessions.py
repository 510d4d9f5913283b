"""The sessions of released_face.txt hold on the releases that they describe."""

import pytest
import test_released_face as face
from releases import checkout

node_of = face.node_of


@pytest.mark.parametrize("release, session", face.OF_RELEASES)
def test_released(release, session, node_of, tmp_path):
    face.play(session, node_of(checkout(release)), checkout(release), tmp_path)
