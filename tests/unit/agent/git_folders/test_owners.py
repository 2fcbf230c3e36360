"""A new volume from git goes to the user that writes there, and one with data stays as it is."""

import asyncio
import os

import pytest

from stackd.agent.git_folders.merge import NO_FILES, begin_record, settle_owner
from stackd.agent.git_folders.owners import Owner, find_owner
from stackd.images.model import ImageSettings
from stackd.spec.stack import ContainerSpec

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="changes the owners of files")


class Images:
    def __init__(self, user):
        self._user = user

    async def find_settings(self, _container, _node_id):
        return ImageSettings(user=self._user)

    async def read_file(self, _container, _node_id, path):
        return {"/etc/passwd": b"root:x:0:0::/:\nnode:x:1000:1001::/:\n", "/etc/group": b"media:x:44:\n"}[path]


@pytest.mark.parametrize(
    ("user", "of_image", "owner"),
    [("5:6", "node", (5, 6)), ("", "node", (1000, 1001)), ("node:media", "", (1000, 44)), ("", "", (0, -1)), ("no", "", None)],
)
def test_owner_is_the_services_user_or_else_the_images(user, of_image, owner):
    assert asyncio.run(find_owner(Images(of_image), ContainerSpec(image="app", user=user), "node")) == owner


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "_data").mkdir()
    return tmp_path / "_data"


@as_root
@pytest.mark.parametrize("order", [("", "db"), ("db", "")])
def test_each_mounted_directory_goes_to_its_own_user(folder, order):
    record = begin_record(folder, NO_FILES, "")
    for subpath in order:
        settle_owner(folder, record, subpath, Owner(7 if subpath else 5, -1))
    assert (folder.stat().st_uid, (folder / "db").stat().st_uid) == (5, 7)


@as_root
def test_directory_that_a_program_has_written_keeps_its_owner(folder):
    record = begin_record(folder, NO_FILES, "")
    (folder / "orders").write_text("1")
    settle_owner(folder, record, "", Owner(5, 5))
    assert {path.stat().st_uid for path in (folder, folder / "orders")} == {0}


def test_volume_that_has_data_gets_no_owner(folder):
    (folder / "orders").write_text("1")
    assert begin_record(folder, NO_FILES, "").owned is None


def test_link_in_place_of_a_directory_is_not_followed(folder, tmp_path):
    record = begin_record(folder, NO_FILES, "")
    (folder / "db").symlink_to(tmp_path)
    with pytest.raises(NotADirectoryError):
        settle_owner(folder, record, "db", Owner(5, 5))
