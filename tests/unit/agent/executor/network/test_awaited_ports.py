"""The ports on which a task without a health check must listen before it receives traffic."""

from __future__ import annotations

import pytest

from stackd.agent.executor.network.listeners import awaited_ports


@pytest.mark.parametrize(
    ("others", "before", "has_replicas", "awaited"),
    [
        ([], set(), False, set()),  # the only replica gets traffic at once
        ([], set(), True, {80}),
        ([{80, 9000}, {9000, 40000}], set(), True, {80, 9000}),
        ([], {9000, 40000}, True, {80, 9000}),  # the other replicas are on other nodes
        ([], {9000}, False, set()),
        ([{7000}], {9000}, True, {80, 7000}),  # running replicas take precedence over the predecessor
        ([set()], {9000}, True, {80, 9000}),  # the other local replica has just exited
        ([set(), {7000}], set(), True, {80, 7000}),
    ],
)
def test_task_without_a_health_check_must_listen_on_the_same_ports_as_other_replicas(
    others: list[set[int]], before: set[int], *, has_replicas: bool, awaited: set[int]
) -> None:
    assert awaited_ports({80}, others, before, has_replicas=has_replicas) == awaited
