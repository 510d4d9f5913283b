"""What results may do at home, on real nodes of ordinary users and in every way."""

import os

from tests.support.round_trips import tree, write

# --- names ----------------------------------------------------------------------------


def test_a_change_of_case_renames_photos_on_exfat(caller):
    disk = caller.exfat_folder()
    photos = {"a": "small", "b": "medium" * 60000, "c": "large" * 500000}
    write(disk, **{name + ".JPG": text for name, text in photos.items()})
    caller.check("leoronic_map --mirror 'mv {} {.}.jpg' -- *.JPG", disk)
    assert sorted(os.listdir(disk)) == ["a.jpg", "b.jpg", "c.jpg"]
    assert tree(disk) == {name + ".jpg": text for name, text in photos.items()}
