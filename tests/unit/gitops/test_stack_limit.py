"""A commit that adds too many stacks is refused before they are parsed."""

from unittest import mock

import pytest

from stackd.gitops import stack_limit
from stackd.gitops.reader import StackReader
from tests.support.builders.planned_source import app, text_tree


@pytest.fixture(autouse=True)
def low_limit(monkeypatch):
    monkeypatch.setattr(stack_limit, "MAX_NEW_STACKS", 3)


def stacks(number):
    return {f"app{one}.yaml": app() for one in range(number)}


@pytest.mark.parametrize(("files", "existing"), [(3, 0), (7, 4)])
def test_only_the_stacks_beyond_those_of_the_cluster_count(files, existing):
    found = StackReader({}, count_stacks=lambda: existing).read(text_tree(stacks(files)), "ops")
    assert (len(found.stacks), found.problems) == (files, ())


def test_other_yaml_files_do_not_count():
    manifests = {f"pod{one}.yaml": "apiVersion: v1\nkind: Pod\n" for one in range(9)}
    found = StackReader({}, count_stacks=lambda: 0).read(text_tree(stacks(3) | manifests), "ops")
    assert (len(found.stacks), found.problems) == (3, ())


def test_too_many_new_stacks_are_refused_unparsed_and_the_next_commit_is_read():
    reader = StackReader({}, count_stacks=lambda: 1)
    first = reader.read(text_tree(stacks(1)), "ops")
    with mock.patch("stackd.gitops.reader.load_stack") as loads:
        (problem,) = reader.read(text_tree(stacks(5)), "ops").problems
    assert not loads.called
    assert (problem.code, problem.hint) == ("source.stacks.too_many", stack_limit.IN_PARTS)
    assert problem.message == "the commit adds at least 4 stacks, and the limit for one commit is 3"
    assert reader.read(text_tree(stacks(4)), "ops").stacks[0] is first.stacks[0]
