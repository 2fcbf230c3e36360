"""The mirrors' rules keep their guarantees on a model of DRBD, and the model notices if a rule is broken."""

from __future__ import annotations

from collections import deque

import pytest

from stackd.agent.mirrors import next_action as node_rules
from stackd.engine.mirrors import rules
from stackd.engine.state.values.mirrors import MirrorPhase
from tests.support.mirrors import breaks
from tests.support.mirrors.kernel import BrokenGuaranteeError
from tests.support.mirrors.progress import ProgressCheck, whole_world
from tests.support.mirrors.search import replay, search, search_from
from tests.support.mirrors.world import first_world


def check_all_states(nodes, max_faults):
    progress = ProgressCheck()
    levels = list(search(nodes, max_faults))
    for worlds in levels:
        deque(map(progress.check, worlds))
    phases = {world.orders.record.phase for world in levels[-1] if world.orders.record}
    assert phases == set(MirrorPhase)


def test_every_history_with_one_fault_keeps_the_guarantees():
    check_all_states(nodes=2, max_faults=1)


@pytest.mark.long
def test_every_history_with_two_faults_keeps_the_guarantees():
    check_all_states(nodes=2, max_faults=2)


BREAKS = [
    (breaks.chooses_before_the_link_is_cut, rules, "proven_nodes", ("the leader orders CHOOSING", "b loses its disk")),
    (breaks.trusts_a_rebooted_copy, rules, "proven_nodes", ("b loses its disk",)),
    (breaks.overlooks_a_new_generation, rules, "proven_nodes", ("a loses its disk", "b loses power")),
    (breaks.trusts_a_copy_that_was_catching_up, rules, "proven_nodes", ("a loses the link",)),
    (breaks.mixes_two_resyncs, rules, "_are_in_sync", ("a loses the link",)),
    (breaks.resumes_by_itself, node_rules, "next_action", ("a loses the link",)),
    (breaks.starts_again_while_linked, node_rules, "next_action", ("a loses its disk",)),
    (breaks.trusts_the_bitmap_of_a_rebooted_copy, node_rules, "next_action", ("the secondary returns", "a loses power")),
    (breaks.resumes_before_it_kills, node_rules, "_release", ("a loses the link",)),
]


@pytest.mark.parametrize(("plant", "module", "rule", "faults"), BREAKS, ids=[plant.__name__ for plant, *_ in BREAKS])
def test_the_model_notices_a_broken_rule(monkeypatch, plant, module, rule, faults):
    start = whole_world(nodes=2)
    monkeypatch.setattr(module, rule, plant(getattr(module, rule)))
    with pytest.raises(BrokenGuaranteeError):
        search_from(start, faults)


# With the following breaks, old messages stay in the world and multiply its states. So each test names its history.

PAIRING = """
    a receives CREATING on a, a: CREATE, a reports, the leader orders ALONE on a, the leader orders ALONE on ab,
    a receives ALONE on ab, a: starts a task, a reports, b receives ALONE on ab, b reports, the leader orders PREPARING on ab,
    a receives PREPARING on ab, a reports, b receives PREPARING on ab, b: RESET, b reports, the leader orders CATCHING_UP on ab,
    a receives CATCHING_UP on ab, a: CONNECT, b receives CATCHING_UP on ab, b: CONNECT, a: begins to overwrite host 1,
    b: has caught up, a: has sent everything
"""
TAKEOVER = """
    a reports, b reports, the leader orders WHOLE on ab, a loses power, b: notices the lost link, b receives WHOLE on ab,
    b reports, the leader orders CHOOSING on ab, b receives CHOOSING on ab, b: DISCONNECT, b reports,
    the leader orders ALONE on ba, b receives ALONE on ba, b: PROMOTE, b: MOUNT, b: starts a task
"""
LATE_REPORT = """
    a loses its disk, a: writes, b reports, the leader orders CHOOSING on ab, the leader orders ALONE on ab,
    a receives ALONE on ab, a: DISCONNECT, a: KILL_USERS, a: RESUME, a: TEAR_DOWN
"""
EARLY_RECOVERY = """
    a reports, b reports, the leader orders WHOLE on ab, a receives WHOLE on ab, a loses the link, a: notices the lost link,
    a reports, the leader orders CHOOSING on ab, a receives CHOOSING on ab, a: DISCONNECT, b receives CHOOSING on ab,
    b: DISCONNECT, b reports, the leader orders ALONE on ba, b receives ALONE on ba, b: PROMOTE, b: MOUNT, b: starts a task,
    the cluster is restored with no record, a reports, the leader orders CHOOSING on ab, a receives CHOOSING on ab, a reports,
    the leader orders ALONE on ab, a receives ALONE on ab, a: RESUME, a: writes
"""
START = "a: ATTACH, a: PROMOTE, a: MOUNT, a: starts a task"


@pytest.mark.parametrize(
    ("plant", "module", "rule", "history"),
    [
        (breaks.counts_late_reports, rules, "current_looks", f"{LATE_REPORT}, {START}"),
        (breaks.follows_older_orders, node_rules, "replaces", f"{TAKEOVER}, a receives ALONE on a, {START}"),
        (breaks.goes_on_after_one_report, rules, "recovered_order", EARLY_RECOVERY),
    ],
    ids=["counts_late_reports", "follows_older_orders", "goes_on_after_one_report"],
)
def test_a_history_that_loses_writes_needs_a_broken_rule(monkeypatch, plant, module, rule, history):
    history = f"{PAIRING}, {history}"
    with pytest.raises(LookupError):
        replay(first_world(2), history)
    monkeypatch.setattr(module, rule, plant(getattr(module, rule)))
    with pytest.raises(BrokenGuaranteeError):
        replay(first_world(2), history)
