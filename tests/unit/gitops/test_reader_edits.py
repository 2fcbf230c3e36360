"""A reader that has seen earlier commits gives the same result as a new one."""

from __future__ import annotations

import random

import pytest

from stackd.gitops.git.mirror import FILES, LINK, TreeEntry
from stackd.gitops.reader import StackReader
from stackd.gitops.trees.git_tree import GitTree
from tests.support.builders.planned_source import TextBlobs, app, text_tree

LFS_POINTER = "version https://git-lfs.github.com/spec/v1\n"

VERSIONS = {
    "a/stack.yaml": [app("a:${TAG:-1}"), app(more="env_file: ../link"), app("a:2"), "services: [", LFS_POINTER],
    "a/.env": ["TAG=2", "TAG=3"],
    "b/stack.yaml": [app("a:2"), "name: a\n" + app(), "include: [../base.yaml]"],
    "base.yaml": [app("base:1"), app("base:2"), "other: tool"],
    "one.env": ["A=1", "A=2"],
    "two.env": ["A=1", "A=3"],
    "link": ["one.env", "two.env"],
    ".stackd.yaml": ["{}", "exclude: [b]", "on_error: skip-stack"],
}


@pytest.mark.parametrize("seed", range(3))
def test_reading_a_commit_does_not_depend_on_the_commits_read_before(seed: int) -> None:
    rng, reader = random.Random(seed), StackReader({})
    files = {path: versions[0] for path, versions in VERSIONS.items()}
    for _ in range(50):
        path = rng.choice(list(VERSIONS))
        files[path] = rng.choice(VERSIONS[path])
        if rng.random() < 0.1:
            del files[path]
        entries = {path: TreeEntry(LINK if path == "link" else FILES[0], text, len(text)) for path, text in files.items()}
        found, fresh = (one.read(GitTree(entries, TextBlobs()), "ops") for one in (reader, StackReader({})))
        assert [stack.spec for stack in found.stacks] == [stack.spec for stack in fresh.stacks]
        for field in ("problems", "warnings", "digest", "skipped", "broken", "paths", "files"):
            assert getattr(found, field) == getattr(fresh, field)


def test_a_stack_file_that_could_not_be_read_is_read_again_in_the_next_commit() -> None:
    reader = StackReader({})
    assert reader.read(text_tree({"a/stack.yaml": LFS_POINTER}), "ops").all_errors
    assert not reader.read(text_tree({"a/stack.yaml": app()}), "ops").all_errors
