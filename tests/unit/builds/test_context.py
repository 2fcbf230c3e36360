"""A build's folder holds exactly the files of the commit."""

import os
import sys

import pytest

from stackd.base.errors import StackdError
from stackd.builds.commit_files import list_context
from stackd.builds.folder import BuildFolder, ContextFile
from stackd.gitops.git.mirror import LINK, SUBMODULE, TreeEntry
from tests.unit.builds.context_support import Commit

POINTER = "version https://git-lfs.github.com/spec/v1\n"


def write(path, files, context="", dockerfile="Dockerfile"):
    """Write a commit's context to `path`, and return the contents that were needed for that."""
    commit = Commit(files)
    listed = list_context(commit.tree, context, dockerfile)
    commit.reads.clear()
    BuildFolder(path).update(listed, commit.read_all)
    return commit.reads


def names_in(folder):
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


def test_a_kept_folder_gets_only_the_changed_files_and_loses_the_deleted_ones(tmp_path):
    write(tmp_path, {"Dockerfile": "FROM a", "code": "1", "old/file": "x", "swapped": "file"})

    written = write(tmp_path, {"Dockerfile": "FROM a", "code": "2", "swapped/file": "inside"})

    assert written == [b"2", b"inside"]
    assert names_in(tmp_path / "context") == ["Dockerfile", "code", "swapped", "swapped/file"]


def test_a_file_that_changed_on_disk_is_written_again(tmp_path):
    files = {"Dockerfile": "FROM a", "code": "whole"}
    write(tmp_path, files)
    (tmp_path / "context/code").write_text("")
    (tmp_path / "context/stray").write_text("")

    assert write(tmp_path, files) == [b"whole"]
    assert names_in(tmp_path / "context") == ["Dockerfile", "code"]


def test_modes_come_from_the_commit_and_not_from_the_umask(tmp_path):
    umask = os.umask(0o077)
    try:
        write(tmp_path, {"Dockerfile": "FROM a", "bin/run": ("100755", "#!/bin/sh")})
    finally:
        os.umask(umask)

    modes = [(tmp_path / "context" / name).stat().st_mode & 0o777 for name in ("Dockerfile", "bin", "bin/run")]
    assert modes == [0o644, 0o755, 0o755]


def test_a_dockerfile_outside_the_context_and_a_linked_ignore_file_are_written_as_files(tmp_path):
    files = {"docker/web": "FROM a", "ignored": "secret", "app/.dockerignore": (LINK, "../ignored"), "app/code": "1"}

    write(tmp_path, files, "app", "docker/web")

    folder = BuildFolder(tmp_path)
    assert folder.dockerfile.read_text() == "FROM a"
    assert names_in(folder.context) == [".dockerignore", "code"]
    assert not (folder.context / ".dockerignore").is_symlink()


@pytest.mark.parametrize("name", ["Dockerfile", ".dockerignore", "Dockerfile.dockerignore"])
@pytest.mark.parametrize("target", ["/outside", "../outside"])
def test_a_file_that_the_client_opens_cannot_be_a_link_out_of_the_repository(tmp_path, name, target):
    with pytest.raises(StackdError, match="outside the repository"):
        write(tmp_path, {"Dockerfile": "FROM a", name: (LINK, target)})


@pytest.mark.parametrize("path", ["context/link/file", "context/../../outside/file"])
def test_nothing_is_written_outside_the_folder(tmp_path, path):
    outside = tmp_path / "outside"
    outside.mkdir()
    files = [ContextFile(path="context/link", mode=LINK, object_id="1"), ContextFile(path=path, mode="100644", object_id="2")]

    with pytest.raises(StackdError, match="leads out of their folder"):
        BuildFolder(tmp_path / "build").update(files, lambda _ids: [bytes(outside), b"data"])

    assert names_in(outside) == []


@pytest.mark.parametrize(
    ("file", "reason"),
    [(TreeEntry(SUBMODULE, "1", 0), "submodule"), (TreeEntry("100644", "1", sys.maxsize), "larger"), (POINTER, "Git LFS")],
)
def test_a_file_without_its_content_is_refused_unless_docker_ignores_it(tmp_path, file, reason):
    files = {"Dockerfile": "FROM a", ".gitattributes": "* filter=lfs", "assets/large": file}

    with pytest.raises(StackdError, match=f"assets/large.*{reason}"):
        write(tmp_path, files)
    write(tmp_path, files | {".dockerignore": "assets"})

    assert not (tmp_path / "context/assets").exists()


@pytest.mark.parametrize(("context", "dockerfile"), [("app", "Dockerfile"), ("", "Containerfile")])
def test_a_missing_context_or_dockerfile_is_named(tmp_path, context, dockerfile):
    with pytest.raises(StackdError, match=f'"{context or dockerfile}" is no'):
        write(tmp_path, {"Dockerfile": "FROM a"}, context, dockerfile)


def test_a_file_whose_name_is_not_utf8_is_refused(tmp_path):
    name = "café".encode("latin-1").decode(errors="surrogateescape")

    with pytest.raises(StackdError, match="has a name that is not UTF-8"):
        write(tmp_path, {"Dockerfile": "FROM a", name: "menu"})


def test_ignored_files_are_not_read_and_their_folder_stays_if_docker_keeps_it(tmp_path):
    ignored = dict.fromkeys(("video.mp4", "docs/a/b", "logs/1", "logs/2"), "large")
    files = {"Dockerfile": "FROM a", ".dockerignore": "*.mp4\ndocs\nlogs/*\n!logo.mp4\nDockerfile", "logo.mp4": "small"}

    assert b"large" not in write(tmp_path, files | ignored)
    assert names_in(tmp_path / "context") == [".dockerignore", "logo.mp4", "logs", "logs/2"]
    assert BuildFolder(tmp_path).dockerfile.read_text() == "FROM a"
