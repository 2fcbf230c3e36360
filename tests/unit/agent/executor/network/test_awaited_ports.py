"""When a task without a health check gets a share of the clients."""

from __future__ import annotations

import pytest

from stackd.agent.executor.network.listeners import awaited_ports


@pytest.mark.parametrize(
    ("others", "before", "has_company", "awaited"),
    [
        ([], set(), False, set()),  # the first one: whoever asks has nobody else
        ([], set(), True, {80}),
        ([{80, 9000}, {9000, 40000}], set(), True, {80, 9000}),
        ([], {9000, 40000}, True, {80, 9000}),  # the others are on other nodes
        ([], {9000}, False, set()),
        ([{7000}], {9000}, True, {80, 7000}),  # what listens now counts, not what did
    ],
)
def test_a_task_listens_where_the_others_do_before_it_gets_clients(
    others: list[set[int]], before: set[int], *, has_company: bool, awaited: set[int]
) -> None:
    assert awaited_ports({80}, others, before, has_company=has_company) == awaited
