"""Memoized results are reused exactly as long as nothing that they have read has changed."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.state import memo
from stackd.engine.state.draft import drafting
from stackd.engine.state.model import Source, Stack, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Tables
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Owner, SourceKind
from stackd.engine.state.view import TABLE_OF


def a_stack(name: str, version: int = 1) -> Stack:
    return Stack(name=name, owner=Owner(), created_at=Instant(0), updated_at=Instant(0), version=version)


def a_task(key: str, service: str) -> Task:
    return Task(id=key, service_id=service, slot=1, spec="d", spec_version=1, desired=TaskState.RUNNING, created_at=Instant(0))


def put(state: Tables, *rows) -> Tables:
    for row in rows:
        state.write(TABLE_OF[type(row)], row.key, row)
    return state


class Counted:
    """A memoized function of the state that counts its executions."""

    def __init__(self, function) -> None:
        self.function, self.runs = function, 0

    def __call__(self, view, *arguments):
        self.runs += 1
        return self.function(view, *arguments)

    def on(self, state: Tables, *arguments):
        return state.memoized(self, {"key": arguments})["key"]


def version_of(view, name="a"):
    return row.version if (row := view.stacks.get(name)) else None


RUNNING = TaskStatus(id="t1", state=TaskState.RUNNING, at=Instant(0))


@pytest.mark.parametrize(
    ("function", "unrelated", "related"),
    [
        (version_of, a_stack("b"), a_stack("a", 2)),
        (lambda view: "c" in view.stacks, a_stack("b"), a_stack("c")),
        (lambda view: len(view.stacks), a_task("t2", "web"), a_stack("b")),
        (lambda view: [row.version for row in view.stacks.values()], a_task("t2", "web"), a_stack("a", 2)),
        (lambda view: view.tasks_of_service("web"), a_task("t2", "db"), a_task("t3", "web")),
        (lambda view: view.tasks_of_service("web"), a_task("t2", "db"), a_task("t1", "db")),
        (lambda view: view.ledger.running.count("web"), a_task("t2", "db"), RUNNING),
    ],
)
def test_a_result_is_reused_until_something_that_it_has_read_changes(function, unrelated, related) -> None:
    state, counted = put(Tables(), a_stack("a"), a_task("t1", "web")), Counted(function)
    before = counted.on(state)
    assert (counted.on(put(state, unrelated)), counted.runs) == (before, 1)
    assert counted.on(put(state, related)) == function(state) != before


def test_a_result_is_not_reused_for_other_arguments() -> None:
    state, counted = put(Tables(), a_stack("a"), a_stack("b", 2)), Counted(version_of)
    assert [counted.on(state, name) for name in "ab"] == [1, 2]


def test_a_result_that_depends_on_a_deadline_is_reused_only_on_the_same_side_of_it() -> None:
    state, counted, results = Tables(), Counted(lambda view: view.has_passed(Instant(10))), []
    for state.now in (1, 9, 10, 20, 9):
        results.append(counted.on(state))
    assert (results, counted.runs) == ([False, False, True, True, False], 3)


@pytest.mark.parametrize("function", [lambda view: view.now, lambda view: view.version, lambda view: view.ledger.underway])
def test_a_result_that_has_read_something_untracked_is_never_reused(function) -> None:
    state, counted = Tables(), Counted(function)
    assert (counted.on(state), counted.on(state), counted.runs) == (function(state), function(state), 2)


def test_a_result_from_uncommitted_writes_is_dropped_when_they_are_undone() -> None:
    state, counted = put(Tables(), a_stack("a")), Counted(version_of)
    with drafting(state, Instant(1), random.Random(1)) as draft:
        draft.put(replace(a_stack("a"), version=2))
        assert counted.on(draft) == 2
    assert counted.on(state) == 1


def test_a_fork_starts_with_the_results_of_its_origin_and_is_then_independent() -> None:
    state, counted = put(Tables(), a_stack("a")), Counted(version_of)
    counted.on(state)
    fork = state.fork()
    assert (counted.on(fork), counted.runs) == (1, 1)
    assert (counted.on(put(fork, a_stack("a", 2))), counted.on(state), counted.runs) == (2, 1, 2)


@pytest.mark.parametrize("later_changes", range(12))
def test_a_change_is_not_lost_when_the_journal_is_shortened(monkeypatch, later_changes) -> None:
    monkeypatch.setattr(memo, "JOURNAL_MAX", 12)
    state, counted = put(Tables(), a_stack("a")), Counted(version_of)
    for version in range(2, 8):
        put(state, a_stack("a", version), *(a_stack(f"b{number}", version) for number in range(later_changes)))
        assert counted.on(state) == version


def test_removing_a_source_drops_the_results_that_hold_its_files() -> None:
    state, counted = put(Tables(), Source(name="main", kind=SourceKind.GIT, location="x")), Counted(version_of)
    counted.on(state)
    state.write(TABLE_OF[Source], "main", None)
    assert (counted.on(state), counted.runs) == (None, 2)
