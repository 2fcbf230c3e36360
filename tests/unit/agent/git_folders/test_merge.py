"""A commit's files arrive in a volume as with `git pull`, and nothing that the program has written is lost."""

from __future__ import annotations

import os
from itertools import count
from unittest.mock import patch

import pytest

from stackd.agent.git_folders.merge import NO_FILES, GitFiles, Merge, begin_record, find_conflicts, read_record
from stackd.agent.git_folders.tree import Tree
from tests.support.builders.sources import write


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


class Volume:
    def __init__(self, root):
        self.root = root
        self.folder = root / "volume/_data"
        self.folder.mkdir(parents=True)
        self._numbers = count()

    def commit(self, files):
        name = f"commit{next(self._numbers)}"
        write(self.root / name, files)
        return GitFiles(name, self.root / name)

    def merge(self, commit, *, prefers_git=False, mount_points=()):
        record = read_record(self.folder) or begin_record(self.folder, commit, "")
        return Merge(self.folder, record, commit, lambda _path: prefers_git, mount_points).run()

    def filled(self, files):
        commit = self.commit(files)
        self.merge(commit)
        return commit

    def forecast(self, deployed, wanted):
        return find_conflicts(self.folder, read_record(self.folder), deployed, wanted)

    @property
    def files(self):
        return files_in(self.folder)


@pytest.fixture
def volume(tmp_path):
    return Volume(tmp_path)


def test_changes_arrive_beside_the_programs_files_and_a_rollback_undoes_them(volume):
    first = volume.filled({"page": "1", "old/gone": "1", "settings": "1", "setup": "1"})
    write(volume.folder, {"upload": "mine", "settings": "mine"})
    (volume.folder / "setup").unlink()
    before = volume.files
    second = volume.commit({"page": "2", "new/file": "2", "settings": "1", "setup": "1"})
    assert volume.forecast(first, second) == volume.merge(second) == []
    assert volume.files == {"page": "2", "new/file": "2", "settings": "mine", "upload": "mine"}
    assert not (volume.folder / "old").exists()
    assert (volume.merge(first), volume.files) == ([], before)


@pytest.mark.parametrize(
    ("written", "committed", "conflicts"),
    [
        ({"a": "mine"}, {"a": "2"}, ["a"]),
        ({"b": "mine"}, {"a": "1", "b": "2"}, ["b"]),
        ({"b": "mine"}, {"a": "1", "b/c": "2"}, ["b/c"]),
        ({"b/c": "mine"}, {"a": "1", "b": "2"}, ["b"]),
        ({"a": "2"}, {"a": "2"}, []),
        ({"a": "mine"}, {"b": "2"}, []),
    ],
)
def test_file_that_the_program_has_written_is_never_lost(volume, written, committed, conflicts):
    first = volume.filled({"a": "1"})
    write(volume.folder, written)
    second = volume.commit(committed)
    assert volume.forecast(first, second) == conflicts
    assert volume.merge(second) == volume.merge(second) == conflicts
    assert volume.files.items() >= written.items()
    assert volume.forecast(second, volume.commit(committed | {"z": "3"})) == []  # an old conflict blocks nothing

    assert volume.merge(second, prefers_git=True) == []
    assert volume.files.items() >= committed.items()
    assert list(files_in(volume.folder.with_name("stackd-replaced")).values()) == ["mine"] * len(conflicts)


@pytest.mark.parametrize("name", ["tracked", "untracked"])
def test_rollback_brings_back_the_programs_version_that_has_given_way(volume, name):
    first = volume.filled({"tracked": "1"})
    write(volume.folder, {name: "mine"})
    before = volume.files
    second = volume.commit({"tracked": "1", name: "2"})
    volume.merge(second, prefers_git=True)
    assert (volume.merge(first), volume.files) == ([], before)
    assert volume.merge(second) == [name]


def test_file_and_directory_exchange_their_names(volume):
    first = volume.filled({"a": "1", "b/c": "1"})
    second = volume.commit({"a/c": "2", "b": "2"})
    assert volume.forecast(first, second) == volume.merge(second) == []
    assert volume.files == {"a/c": "2", "b": "2"}


@pytest.mark.parametrize("goes_on", [True, False])
def test_interrupted_merge_is_finished_or_undone(volume, goes_on):
    first = volume.filled({"a": "1", "c": "1", "d": "1"})
    second = volume.commit({"a": "2", "b": "2", "c": "2"})
    put = Tree.put

    def fail_at_c(tree, path, source):
        if path == "c":
            raise OSError("no space left")
        put(tree, path, source)

    with patch.object(Tree, "put", fail_at_c), pytest.raises(OSError, match="no space"):
        volume.merge(second)
    last = second if goes_on else first
    assert (volume.merge(last), volume.files) == ([], files_in(last.directory))


def test_permissions_stay_apart_from_a_change_of_the_executable_bit(volume):
    volume.filled({"private": "1", "script": "1"})
    (volume.folder / "private").chmod(0o600)
    write(volume.folder, {"script": "mine"})
    second = volume.commit({"private": "2", "script": "1"})
    (second.directory / "script").chmod(0o755)
    assert (volume.merge(second), volume.files) == ([], {"private": "2", "script": "mine"})
    assert [(volume.folder / name).stat().st_mode & 0o777 for name in ("private", "script")] == [0o600, 0o755]


def test_links_follow_git_and_none_is_followed(volume, tmp_path):
    write(tmp_path, {"outside/file": "1"})
    first = volume.commit({"moved/file": "1"})
    (first.directory / "current").symlink_to("one")
    volume.merge(first)
    (volume.folder / "moved").rename(volume.folder / "aside")
    (volume.folder / "moved").symlink_to(tmp_path / "outside")
    second = volume.commit({"moved/file": "2"})
    (second.directory / "current").symlink_to("two")
    assert volume.merge(second) == ["moved/file"]
    assert (os.readlink(volume.folder / "current"), files_in(tmp_path / "outside")) == ("two", {"file": "1"})


def test_mount_points_keep_their_inodes(volume):
    volume.filled({"covered": "long text", "uploads/.keep": ""})
    inodes = [(volume.folder / name).stat().st_ino for name in ("covered", "uploads")]
    volume.merge(volume.commit({"covered": "2"}), mount_points={"covered", "uploads"})
    assert [(volume.folder / name).stat().st_ino for name in ("covered", "uploads")] == inodes
    assert volume.files == {"covered": "2"}


@pytest.mark.parametrize("files", [{"_data/a": "mine"}, {"stackd-seeded/x": ""}])
def test_volume_without_a_record_stays_as_it_is_and_follows_later_commits(volume, files):
    write(volume.folder.parent, files)
    before = volume.files
    assert (volume.merge(volume.commit({"a": "1", "b": "1"})), volume.files) == ([], before)
    volume.merge(volume.commit({"a": "1", "b": "1", "c": "2"}))
    assert volume.files == before | {"c": "2"}


def test_record_does_not_describe_restored_files(volume):
    volume.filled({"a": "1"})
    volume.folder.rename(volume.root / "replaced")
    write(volume.folder, {"a": "restored"})
    assert read_record(volume.folder) is None


def test_directory_that_leaves_git_keeps_only_the_programs_files(volume):
    volume.filled({"example": "1", "rows": "1"})
    write(volume.folder, {"rows": "mine"})
    assert (volume.merge(NO_FILES), volume.files) == ([], {"rows": "mine"})
