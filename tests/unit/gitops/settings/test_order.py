"""Whatever stacks need and go with, some change can go first, and a stuck member keeps its group."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from stackd.gitops.settings.order import Edge, order_changes

STACKS = frozenset("abcdef")
stacks = st.sampled_from(sorted(STACKS))
needs = st.lists(st.builds(Edge, stacks, stacks), max_size=8)
groups = st.lists(st.frozensets(stacks), max_size=3)


@given(needs, groups, needs)
def test_without_a_stuck_stack_every_change_gets_its_turn(edges, groups, uses):
    pending = set(STACKS)
    while pending:
        waits = order_changes(pending, set(), [edge for edge in edges if edge.other in pending], groups, uses)
        assert {wait.stack for wait in waits} < pending
        waiting = {wait.stack for wait in waits}
        assert all(use.stack in waiting for use in uses if use.stack in pending and use.other in waiting)
        pending = waiting


@given(needs, groups, needs, stacks)
def test_no_member_of_a_group_goes_while_another_is_stuck(edges, groups, uses, stuck):
    waiting = {wait.stack for wait in order_changes(STACKS - {stuck}, {stuck}, edges, groups, uses)}
    assert all(group - {stuck} <= waiting for group in groups if stuck in group)


def test_a_group_waits_for_what_one_member_needs():
    waits = order_changes({"a", "b", "db"}, set(), [Edge("a", "db")], [{"a", "b"}])
    assert [f"{wait.stack}: {wait.awaited}" for wait in waits] == ["a: db, which it needs", "b: a, with which it is deployed"]
