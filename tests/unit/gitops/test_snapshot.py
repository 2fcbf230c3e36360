from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from stackd.gitops import reader as reader_module
from stackd.gitops.reader import StackReader
from stackd.gitops.snapshot import ReadResult
from stackd.gitops.trees.directory import DirectoryTree
from stackd.spec.load import LoadedStack
from stackd.spec.load_context import LoadContext
from tests.support.builders.sources import a_stack_file, write

WITH_CONFIG = a_stack_file(extra="    configs: [motd]\nconfigs:\n  motd:\n    file: ./motd.txt\n")


def backdate(root: Path) -> None:
    """Set the modification time of all files to the past."""
    for path in (root, *root.rglob("*")):
        os.utime(path, (1_700_000_000, 1_700_000_000), follow_symlinks=False)


class CountingReader:
    """A StackReader wrapper that records which stack files are parsed."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.parsed: list[str] = []
        original = reader_module.load_stack

        def counting(text: bytes, around: LoadContext, *overrides: Any) -> LoadedStack:
            self.parsed.append(around.file)
            return original(text, around, *overrides)

        monkeypatch.setattr(reader_module, "load_stack", counting)
        # The check for recent changes uses ctime, which cannot be set back.
        monkeypatch.setattr("stackd.gitops.trees.directory.RECENT_CHANGE_NS", -(10**18))
        self.reader = StackReader({})

    def read(self, root: Path) -> ReadResult:
        self.parsed.clear()
        return self.reader.read(DirectoryTree(root), "source")


def read(root: Path, key: bytes = b"") -> ReadResult:
    return StackReader({"TAG": "7"}, key=key).read(DirectoryTree(root), "source")


def test_stack_reader_reads_all_stacks_in_a_directory(tmp_path: Path) -> None:
    write(tmp_path, {"blog.yaml": a_stack_file(), "shop/stack.yaml": "name: store\n" + a_stack_file("app:${TAG}")})
    found = read(tmp_path)
    assert not found.all_errors
    assert [(stack.file, stack.spec.name) for stack in found.stacks] == [("blog.yaml", "blog"), ("shop/stack.yaml", "store")]
    assert found.stacks[1].spec.services[0].task.container.image == "app:7"


def test_stack_reader_reports_errors_from_all_files_at_once(tmp_path: Path) -> None:
    write(tmp_path, {"a.yaml": "services: {web: {imaeg: x}}", "b.yaml": "services: [", "good.yaml": a_stack_file()})
    found = read(tmp_path)
    assert {problem.position.file for problem in found.all_errors if problem.position} == {"a.yaml", "b.yaml"}
    assert [stack.spec.name for stack in found.stacks] == ["good"]


def test_two_files_with_the_same_stack_name_are_an_error(tmp_path: Path) -> None:
    write(tmp_path, {"shop.yaml": a_stack_file(), "shop/stack.yaml": a_stack_file()})
    found = read(tmp_path)
    assert [problem.code for problem in found.all_errors] == ["source.stack.duplicate"]
    assert "shop.yaml and shop/stack.yaml" in found.all_errors[0].message


def test_stack_file_over_the_size_limit_is_an_error(tmp_path: Path) -> None:
    with (tmp_path / "huge.yaml").open("wb") as file:
        file.truncate(1 << 40)
    assert [problem.code for problem in read(tmp_path).all_errors] == ["spec.limit.size"]


def test_broken_stack_file_symlink_is_an_error_not_a_deleted_stack(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").symlink_to("gone.yaml")
    problem = read(tmp_path).all_errors[0]
    assert problem.code == "spec.file.missing"
    assert problem.position is not None
    assert problem.position.file == "shop.yaml"


def test_stack_reader_reparses_only_changed_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, {f"s{number}.yaml": a_stack_file() for number in range(20)})
    counted = CountingReader(monkeypatch)
    counted.read(tmp_path)
    assert len(counted.parsed) == 20
    write(tmp_path, {"s7.yaml": a_stack_file("app:2")})
    counted.read(tmp_path)
    assert counted.parsed == ["s7.yaml"]
    counted.read(tmp_path)
    assert counted.parsed == []


def test_stack_is_reparsed_when_a_referenced_file_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, {"a.yaml": a_stack_file(), "b/stack.yaml": WITH_CONFIG, "b/motd.txt": "hello"})
    counted = CountingReader(monkeypatch)
    before = counted.read(tmp_path)
    write(tmp_path, {"b/motd.txt": "goodbye"})
    after = counted.read(tmp_path)
    assert counted.parsed == ["b/stack.yaml"]
    assert after.digest != before.digest


def test_stack_is_reparsed_when_a_missing_referenced_file_appears(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, {"b.yaml": WITH_CONFIG})
    counted = CountingReader(monkeypatch)
    assert [problem.code for problem in counted.read(tmp_path).all_errors] == ["spec.file.missing"]
    counted.read(tmp_path)
    assert counted.parsed == []
    write(tmp_path, {"motd.txt": "hello"})
    assert not counted.read(tmp_path).all_errors


def test_stack_uses_the_dotenv_file_in_its_own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, {"a/stack.yaml": a_stack_file("app:${TAG:-none}"), "b/stack.yaml": a_stack_file("app:${TAG:-none}")})
    counted = CountingReader(monkeypatch)

    def images() -> list[str]:
        return [stack.spec.services[0].task.container.image for stack in counted.read(tmp_path).stacks]

    assert images() == ["app:none", "app:none"]
    write(tmp_path, {"a/.env": "TAG=1", ".env": "TAG=2"})
    assert images() == ["app:1", "app:none"]
    assert counted.parsed == ["a/stack.yaml"]


def test_stack_reader_warns_about_an_unset_variable(tmp_path: Path) -> None:
    write(tmp_path, {"shop.yaml": a_stack_file("'app:${TAG}'", "    command: [run, $WHERE]\n"), ".env": "TAG=7"})
    (warning,) = read(tmp_path).warnings
    assert (warning.code, str(warning.position)) == ("spec.variable.unset", "shop.yaml:4:20")


def test_error_in_a_file_shared_by_stacks_is_reported_once(tmp_path: Path) -> None:
    write(tmp_path, {".env": "oops oops", "a.yaml": a_stack_file(), "b.yaml": a_stack_file()})
    assert [str(problem.position) for problem in read(tmp_path).all_errors] == [".env:1:1"]


def test_include_and_extends_cannot_read_files_outside_the_gitops_directory(tmp_path: Path) -> None:
    write(tmp_path, {"outside.yml": a_stack_file(), "source/a/stack.yaml": "include: [../parts/db.yml, ../../outside.yml]"})
    write(tmp_path, {"source/parts/db.yml": "services: {db: {image: x, extends: {file: /x.yml, service: x}}}"})
    assert [(str(problem.position), problem.code) for problem in read(tmp_path / "source").all_errors] == [
        ("a/stack.yaml:1:28", "spec.file.escapes"),
        ("parts/db.yml:1:36", "spec.file.escapes"),
    ]


def test_recently_written_stack_file_is_reread_even_with_the_same_mtime(tmp_path: Path) -> None:
    reader = StackReader({})
    write(tmp_path, {"a.yaml": a_stack_file("app:1")})
    first = reader.read(DirectoryTree(tmp_path), "source")
    stamp = (tmp_path / "a.yaml").stat()
    write(tmp_path, {"a.yaml": a_stack_file("app:2")})
    os.utime(tmp_path / "a.yaml", ns=(stamp.st_atime_ns, stamp.st_mtime_ns))
    assert reader.read(DirectoryTree(tmp_path), "source").digest != first.digest


def test_version_hash_of_a_gitops_directory_depends_only_on_the_content_of_its_stacks(tmp_path: Path) -> None:
    write(tmp_path, {"one/a.yaml": a_stack_file(), "two/a.yaml": a_stack_file(), "two/readme.md": "more"})
    backdate(tmp_path / "two")
    assert read(tmp_path / "one").digest == read(tmp_path / "two").digest


def test_version_hash_of_a_gitops_directory_differs_with_another_hash_key(tmp_path: Path) -> None:
    write(tmp_path, {"a.yaml": a_stack_file()})
    assert read(tmp_path, b"one").digest != read(tmp_path, b"two").digest


def test_renaming_a_stack_file_changes_the_version_hash_of_its_gitops_directory(tmp_path: Path) -> None:
    write(tmp_path, {"a.yaml": a_stack_file()})
    before = read(tmp_path).digest
    (tmp_path / "a.yaml").rename(tmp_path / "b.yaml")
    assert read(tmp_path).digest != before


OVERRIDE = "services: {web: {environment: {MODE: production}}}\n"


@pytest.mark.parametrize("folder", ["", "shop/"])
def test_compose_override_file_causes_a_warning_but_no_error(tmp_path: Path, folder: str) -> None:
    write(tmp_path, {f"{folder}compose.yaml": a_stack_file(), f"{folder}compose.override.yaml": OVERRIDE})
    found = read(tmp_path)
    assert (len(found.stacks), found.all_errors) == (1, ())
    assert [warning.position and warning.position.file for warning in found.warnings] == [f"{folder}compose.override.yaml"]


def test_included_compose_override_file_causes_no_warning(tmp_path: Path) -> None:
    include = "include: [{path: [shop/compose.yaml, shop/compose.override.yaml]}]\n"
    write(tmp_path, {"a.yaml": include, "shop/compose.yaml": a_stack_file(), "shop/compose.override.yaml": OVERRIDE})
    assert read(tmp_path).warnings == ()


def test_compose_override_file_in_the_repository_root_is_a_stack_if_it_sets_a_name(tmp_path: Path) -> None:
    named = {"compose.yaml": a_stack_file(), "compose.override.yaml": "name: other\n" + a_stack_file()}
    write(tmp_path, named)
    assert {stack.spec.name for stack in read(tmp_path).stacks} == {"source", "other"}
    write(tmp_path, {**named, "compose.override.yaml": "name: other\nservices: {web: {imaeg: x}}\n"})
    assert "spec.key.unknown" in {problem.code for problem in read(tmp_path).all_errors}
