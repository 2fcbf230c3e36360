"""Checks that a mirror recovers by itself: from a given world, everybody takes their steps in turn, and nothing else fails."""

from __future__ import annotations

from stackd.agent.mirrors import next_action as node_rules
from stackd.engine.state.values.mirrors import MirrorPhase
from tests.support.mirrors.kernel import BrokenGuaranteeError
from tests.support.mirrors.world import (
    NAMES,
    World,
    act,
    clear_caches,
    decide,
    first_world,
    is_whole,
    look,
    receive,
    report,
    run_kernel,
    stop_host,
    usual_wishes,
    with_record,
)

MAX_ROUNDS = 40


class ProgressCheck:
    def __init__(self):
        self._recovering = set()

    def check(self, world):
        self._check_recovery(world)
        if is_whole(world):
            for name in (world.orders.record.primary, world.orders.record.secondary):
                _check_failover(world, NAMES.index(name))

    def _check_recovery(self, world):
        """With every node back, the mirror becomes whole, unless only a user can tell which copy is right."""
        passed = [world]
        for _ in range(MAX_ROUNDS):
            world = _run_round(world, range(len(world.hosts)))
            if world in self._recovering or (is_whole(world) and _is_served(world)) or _needs_user(world):
                self._recovering.update(passed)
                return
            passed.append(world)
        raise BrokenGuaranteeError(f"the mirror doesn't become whole: {world}")


def whole_world(nodes):
    """Return a new mirror that has become whole."""
    clear_caches()
    world = first_world(nodes)
    while not is_whole(world):
        world = _run_round(world, range(nodes))
    return world


def _check_failover(world, dead):
    """A whole mirror serves again without either of its nodes."""
    world = world._replace(hosts=stop_host(world.hosts, dead))
    alive = [number for number in range(len(world.hosts)) if number != dead]
    for _ in range(MAX_ROUNDS):
        world = _run_round(world, alive)
        if world.orders.record.phase is MirrorPhase.ALONE and _is_served(world):
            return
    raise BrokenGuaranteeError(f"the mirror doesn't serve without host {dead}: {world}")


def _is_served(world):
    record = world.orders.record
    return node_rules.may_start_task(record, record.primary, look(world.hosts, NAMES.index(record.primary)))


def _needs_user(world):
    """Return True if the primary's disk failed just before the mirror was recorded as whole."""
    record = world.orders.record
    if world.orders.is_disputed:
        return not any(world.orders.stored) and record is None  # nobody knows of the mirror, so it is made again
    is_choosing = record.phase is MirrorPhase.CHOOSING and not record.was_whole
    return is_choosing and look(world.hosts, NAMES.index(record.secondary)).is_ahead


def _run_round(world, alive):
    hosts, orders, spared = world
    for number in alive:
        if not orders.is_disputed:
            orders = receive(orders, number, orders.record)
            hosts = _follow(hosts, number, orders.stored[number])
    for number in [*alive] * 3:
        hosts = run_kernel(hosts, number)
    for number in alive:
        if orders.stored[number] is not None:
            orders = report(orders, number, look(hosts, number))
    wishes = None if orders.is_disputed else usual_wishes(orders, waits_for_primary=False)
    record = decide(orders, wishes)
    return World(hosts, orders if record is None else with_record(orders, record), spared)


def _follow(hosts, number, order):
    while action := node_rules.next_action(order, NAMES[number], look(hosts, number), has_connected=False):
        result = act(hosts, number, order, action)
        if result == hosts:
            break  # it blocks
        hosts = result
    return hosts
