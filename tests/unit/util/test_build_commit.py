"""The commit of a checkout and of `git archive`. `tests/integration/install/test_packages.py` covers the packages."""

import shutil
import subprocess
from pathlib import Path

import pytest

from stackd.util.build_commit import build_commit

pytestmark = pytest.mark.needs("git")


def git(root, *arguments):
    user = ("-c", "user.name=test", "-c", "user.email=test@example.org")
    return subprocess.check_output(["git", "-C", root, *user, *arguments], text=True).strip()


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / "stackd").mkdir()
    (tmp_path / "stackd/commit.txt").write_text("$Format:%H$\n")
    shutil.copy(Path(__file__).parents[3] / ".gitattributes", tmp_path)
    for arguments in (("init", "--quiet"), ("add", "--all"), ("commit", "--quiet", "--message=all")):
        git(tmp_path, *arguments)
    return tmp_path


@pytest.mark.parametrize(("written", "suffix"), [("untracked", ""), (".gitattributes", "-dirty")])
def test_checkout_reports_its_head_and_changes_to_tracked_files(checkout, written, suffix):
    (checkout / written).write_text("")
    assert build_commit(checkout) == git(checkout, "rev-parse", "HEAD") + suffix


def test_git_archive_records_its_commit(checkout):
    git(checkout, "archive", "--output=source.zip", "HEAD")
    shutil.unpack_archive(checkout / "source.zip", checkout / "unpacked")
    assert build_commit(checkout / "unpacked") == git(checkout, "rev-parse", "HEAD")


def test_copy_inside_another_repository_has_no_commit(checkout):
    shutil.copytree(checkout / "stackd", checkout / "vendor/stackd")
    assert build_commit(checkout / "vendor") == ""


def test_checkout_has_no_commit_on_a_host_without_git(checkout, monkeypatch):
    monkeypatch.setenv("PATH", str(checkout))
    assert build_commit(checkout) == ""
