"""Random histories of a mirrored database keep the guarantees, and notice if a rule is broken."""

from __future__ import annotations

from collections import Counter

import pytest

from stackd.agent.mirrors import next_action as node_rules
from stackd.agent.mirrors.next_action import Action
from stackd.engine.mirrors import contents, orders, rules
from stackd.engine.schedule import start_conditions
from stackd.engine.slots import slots
from stackd.engine.state.values.mirrors import Link, MirrorPhase
from tests.support.mirrors import breaks
from tests.support.simulator.loop import run
from tests.support.simulator.mirror_history import MirrorHistory

EVENTS = ("created", "filled", "paired", "whole", "broken", "failed_over", "switched", "resized", "recovered", "ended")
STALE = "lacks a confirmed write|no copy has every confirmed write"
STUCK = "no whole mirror that takes writes"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seeds", [(*range(1, 9), 68), pytest.param(range(9, 200), marks=pytest.mark.long)])
def test_no_confirmed_write_is_lost_and_the_mirror_becomes_whole_again(seeds):
    events = Counter()
    for seed in seeds:
        history = MirrorHistory(seed)
        run(history.run(), grain=0.25)
        events += history.events
    assert [kind for kind in EVENTS if not events[f"mirror.{kind}"]] == []


def connects_as_secondary(next_action):
    def broken(order, node_id, copy, *, has_connected):
        if order.phase is MirrorPhase.CATCHING_UP and copy.is_primary:
            return Action.KILL_USERS if copy.has_users else Action.DEMOTE
        if order.phase is MirrorPhase.CATCHING_UP and copy.is_attached and copy.link is Link.DOWN and not has_connected:
            return Action.CONNECT
        return next_action(order, node_id, copy, has_connected=has_connected)

    return broken


def leaves_the_volumes_behind(_):
    return lambda draft, mirror, former: None


def stops_no_task(_):
    return lambda view, task: ""


def starts_without_the_mirror(_):
    return lambda view, spec: None


def copies_no_data_in(_):
    return lambda view, mirror, volume, known: ""


BREAKS = [
    (breaks.counts_late_reports, rules, "current_looks", "disk failure", f"{STALE}|{STUCK}"),
    (breaks.chooses_before_the_link_is_cut, rules, "proven_nodes", "disk fails during a choice", STALE),
    (breaks.trusts_a_rebooted_copy, rules, "proven_nodes", "double fault", STALE),
    (breaks.overlooks_a_new_generation, rules, "proven_nodes", "double fault", STALE),
    (breaks.follows_older_orders, node_rules, "replaces", "late order,power cut", STALE),
    (breaks.starts_again_while_linked, node_rules, "next_action", "partition,pause", STALE),
    (connects_as_secondary, node_rules, "next_action", "link cut", STUCK),
    (breaks.resumes_before_it_kills, node_rules, "_release", "pause", STALE),
    (leaves_the_volumes_behind, orders, "follow_primary", "power cut", STUCK),
    (stops_no_task, slots, "mirror_eviction_reason", "", STUCK),
    (starts_without_the_mirror, start_conditions, "why_mirror_waits", "", "of its .* writes|" + STUCK),
    (copies_no_data_in, contents, "_source_of", "", "of its .* writes|missing from the disk"),
]


def first_failure(faults):
    """Run histories with only some faults, or with only a user's changes, and return the first error."""
    for seed in range(1, 13):
        history = MirrorHistory(seed, changes=0, faults=6, only=faults.split(",")) if faults else MirrorHistory(seed, faults=0)
        try:
            run(history.run(), grain=0.25)
        except ExceptionGroup as group:
            error = group
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            return error
    return None


@pytest.mark.parametrize(("plant", "module", "rule", "faults", "finding"), BREAKS, ids=[plant.__name__ for plant, *_ in BREAKS])
def test_the_histories_notice_a_broken_rule(monkeypatch, plant, module, rule, faults, finding):
    monkeypatch.setattr(module, rule, plant(getattr(module, rule)))
    with pytest.raises(AssertionError, match=finding):
        raise first_failure(faults) or LookupError("no history has noticed it")


@pytest.mark.long
@pytest.mark.parametrize("faults", sorted({faults for *_, faults, _ in BREAKS}))
def test_the_same_histories_pass_with_the_real_rules(faults):
    assert first_failure(faults) is None
