"""Tests that a volume is seeded exactly once, and that data is never overwritten."""

from __future__ import annotations

import pytest

from stackd.agent.tasks.volume_seeds import seed_volume
from tests.support.builders.sources import write


@pytest.fixture
def volume(tmp_path):
    write(tmp_path, {"seed/a": "1", "seed/sub/b": "2"})
    (tmp_path / "volume/_data").mkdir(parents=True)
    return tmp_path / "volume/_data"


def names(folder):
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


def test_empty_volume_is_populated_from_git_only_the_first_time(volume, tmp_path):
    seed_volume(volume, tmp_path / "seed", "", "logs/app")
    assert names(volume) == ["a", "logs", "logs/app", "sub", "sub/b"]
    for path in sorted(volume.rglob("*"), reverse=True):
        path.rmdir() if path.is_dir() else path.unlink()
    seed_volume(volume, tmp_path / "seed", "")
    assert names(volume) == []


def test_volume_with_data_is_not_populated_from_git(volume, tmp_path):
    write(volume, {"mine": "x"})
    seed_volume(volume, tmp_path / "seed", "")
    assert names(volume) == ["mine"]


def test_interrupted_copy_of_git_files_into_a_volume_is_resumed(volume, tmp_path):
    write(volume.parent, {"_data/a": "1", "stackd-seed/sub/b": "2"})
    seed_volume(volume, tmp_path / "seed", "")
    assert names(volume) == ["a", "sub", "sub/b"]


def test_subpath_is_not_created_through_a_symlink(volume, tmp_path):
    (volume / "logs").symlink_to(tmp_path / "seed")
    with pytest.raises(NotADirectoryError):
        seed_volume(volume, None, "", "logs/app")
    assert not (tmp_path / "seed/app").exists()
