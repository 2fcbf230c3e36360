"""One mirror's leader, agents and kernels, with every step that they can take. The decisions are the product's own.

Each node has room for one delayed order and one delayed report, and may also be sent any order that another node has. A pause
or a partition is a stretch in which somebody takes no step, and a dead server is one that takes no step after its reboot.
"""

from __future__ import annotations

from functools import cache
from itertools import combinations, product
from typing import NamedTuple

from msgspec.structs import replace

from stackd.agent.mirrors import leaving
from stackd.agent.mirrors import next_action as node_rules
from stackd.agent.mirrors.next_action import Action
from stackd.engine.mirrors import rules
from stackd.engine.state.values.mirrors import Link, MirrorOrder, MirrorPhase, MirrorReport
from tests.support.mirrors import kernel

NAMES = "abc"
SIZE = 1


class Orders(NamedTuple):
    """The leader's record, and what is stored on or under way to each node."""

    record: MirrorOrder | None
    stored: tuple[MirrorOrder | None, ...]
    delayed: tuple[MirrorOrder | None, ...]
    reports: tuple[MirrorReport | None, ...]
    is_disputed: bool = False


class World(NamedTuple):
    hosts: tuple[kernel.Host, ...]
    orders: Orders
    spared: int | None = None
    """The host that hasn't recorded its peer's disk failure. The guarantees assume that it doesn't fail too."""


# Millions of worlds combine far fewer values. Each value exists once, so that it can be hashed by its address.
class _UniqueHosts(tuple):
    __slots__ = ()
    __hash__ = object.__hash__


class _UniqueOrders(Orders):
    __slots__ = ()
    __hash__ = object.__hash__


@cache
def _unique(value):
    return _UniqueOrders(*value) if isinstance(value, Orders) else _UniqueHosts(value)


def first_world(count):
    nothing = (None,) * count
    orders = Orders(rules.first_order(NAMES[0], SIZE), nothing, nothing, nothing)
    return World(_normal_hosts((kernel.Host(),) * count), _normal_orders(orders))


def steps(world):
    """Yield the name and the result of all that may happen without a fault."""
    hosts, orders, spared = world
    for number, order in enumerate(orders.stored):
        for name, result, begins_resync in _host_steps(hosts, number, order):
            still_spared = None if spared is None or result[spared].is_primary else spared
            yield name, World(result, _with_earlier_resyncs(orders) if begins_resync else orders, still_spared)
        if order is not None:
            yield f"{NAMES[number]} reports", World(hosts, report(orders, number, look(hosts, number)), spared)
    for name, result in _message_steps(orders):
        yield name, World(hosts, result, spared)


def faults(world):
    """Yield the name and the result of each fault, and of each change of the leader's wishes."""
    for name, hosts in _host_faults(world.hosts, world.spared):
        yield name, world._replace(hosts=hosts)
    record = world.orders.record
    if is_whole(world):
        yield from _rare_faults(world, NAMES.index(record.primary), NAMES.index(record.secondary))
    for name, orders in _leader_faults(world.orders):
        yield name, world._replace(orders=orders)


def is_whole(world):
    """Return True if the leader and both nodes know that the mirror is whole, and it really is."""
    hosts, orders, _ = world
    if orders.is_disputed or orders.record.phase is not MirrorPhase.WHOLE:
        return False
    numbers = [NAMES.index(name) for name in (orders.record.primary, orders.record.secondary)]
    is_known = all(orders.stored[number] == orders.record for number in numbers)
    return is_known and all(hosts[number].is_wired and look(hosts, number).link is Link.IN_SYNC for number in numbers)


def clear_caches():
    """Forget the remembered steps, because the rules have been changed."""
    for function in (
        _host_steps,
        _host_faults,
        _message_steps,
        _leader_faults,
        report,
        receive,
        with_record,
        _with_earlier_resyncs,
    ):
        function.cache_clear()


# Hosts.


@cache
def _host_steps(hosts, number, order):
    name = NAMES[number]
    found = list(kernel.kernel_steps(hosts, number))
    found.append(("writes", kernel.write(hosts, number)))
    if order is not None:
        copy = kernel.look(hosts[number])
        if node_rules.may_start_task(order, name, copy):
            found.append(("starts a task", kernel.start_task(hosts, number)))
        if order.phase is MirrorPhase.HANDING_OVER:
            found.append(("stops its task", kernel.stop_task(hosts, number)))
        # A daemon that has restarted doesn't remember having connected.
        if action := node_rules.next_action(order, name, copy, has_connected=False):
            found.append((action.name, act(hosts, number, order, action)))
    found = [(f"{name}: {step}", _normal_hosts(result)) for step, result in found if result != hosts]
    return [(step, result, _has_target(result) and not _has_target(hosts)) for step, result in found]


@cache
def look(hosts, number):
    return kernel.look(hosts[number])


def _has_target(hosts):
    return any(host.connection is kernel.Connection.TARGET for host in hosts)


@cache
def act(hosts, number, order, action):
    peer = order.secondary if NAMES[number] == order.primary else order.primary
    return _normal_hosts(kernel.perform(hosts, number, action, size_bytes=order.size_bytes, peer=NAMES.index(peer)))


@cache
def run_kernel(hosts, number):
    """Let a kernel take its most likely next step."""
    return next((_normal_hosts(result) for _, result in kernel.kernel_steps(hosts, number)), hosts)


def stop_host(hosts, number):
    return _normal_hosts(kernel.reboot(hosts, number))


@cache
def _host_faults(hosts, spared):
    found = []
    for number, name in enumerate(NAMES[: len(hosts)]):
        found.append((f"{name} loses the link", kernel.cut_link(hosts, number)))
        if number != spared:
            found.append((f"{name} begins to shut down", _leave(hosts, number)))
            found.append((f"{name} loses power", kernel.reboot(hosts, number)))
        if number != spared and not kernel.has_missed_end_of_resync(hosts, number):
            found.append((f"{name} loses its disk", kernel.fail_disk(hosts, number)))
    return [(name, _normal_hosts(result)) for name, result in found if result != hosts]


def _leave(hosts, number):
    """Take the steps of a host shutdown up to the demotion. Later ones equal the loss of the link, the disk or the power."""
    while (action := leaving.next_action(kernel.look(hosts[number]))) in (Action.KILL_USERS, Action.DEMOTE):
        result = kernel.perform(hosts, number, action, size_bytes=SIZE, peer=None)
        if result == hosts:
            break
        hosts = result
    return hosts


def _rare_faults(world, primary, secondary):
    hosts = world.hosts
    yield "the secondary returns to a snapshot", world._replace(hosts=_normal_hosts(kernel.reset_to_snapshot(hosts, secondary)))
    if kernel.can_write(hosts[primary]):
        yield "a disk fails unheard", World(_normal_hosts(kernel.fail_disk_unheard(hosts, primary)), world.orders, secondary)


def _normal_hosts(hosts):
    kernel.check_copies(hosts)
    return _unique(tuple(kernel.renumber_generations(hosts)))


# The leader and the messages.


@cache
def report(orders, number, copy):
    sent = MirrorReport(mirror="data", node_id=NAMES[number], order=orders.stored[number], copy=copy)
    return _normal_orders(orders._replace(reports=_put(orders.reports, number, sent)))


@cache
def _with_earlier_resyncs(orders):
    """Give the resynchronizations in the delayed reports other IDs than the one that has just begun."""
    earlier = {"": ""}
    reports = []
    for one in orders.reports:
        name = one and earlier.setdefault(one.copy.last_resync, f"earlier {len(earlier)}")
        reports.append(one and replace(one, copy=replace(one.copy, last_resync=name)))
    return _normal_orders(orders._replace(reports=tuple(reports)))


@cache
def receive(orders, number, order):
    if not node_rules.replaces(order, orders.stored[number]):
        return orders
    return _normal_orders(orders._replace(stored=_put(orders.stored, number, order)))


def usual_wishes(orders, **changes):
    """Return the wishes that change nothing about a mirror with two nodes."""
    record = orders.record
    nodes = frozenset((record.primary, record.secondary) if record.secondary else NAMES[:2])
    return rules.Wishes(**{"nodes": nodes, "primary": record.primary, "size_bytes": record.size_bytes} | changes)


def decide(orders, wishes):
    """Return the leader's next record, which is None while it is disputed."""
    reports = list(filter(None, orders.reports))
    if orders.is_disputed:
        unaware = [NAMES[number] for number, stored in enumerate(orders.stored) if stored is None]
        return rules.recovered_order(orders.record, reports, unaware)
    return rules.next_order(orders.record, reports, wishes)


@cache
def with_record(orders, record):
    return _normal_orders(orders._replace(record=record, is_disputed=False))


@cache
def _message_steps(orders):
    if orders.is_disputed:
        return list(_decisions(orders, [None]))
    found = []
    for number, delayed in enumerate(orders.delayed):
        known = dict.fromkeys(filter(None, (orders.record, delayed, *orders.stored)))
        found += [(f"{NAMES[number]} receives {_describe(order)}", receive(orders, number, order)) for order in known]
    record = orders.record
    wishes = [usual_wishes(orders, is_secondary_down=True)]
    if record.phase is MirrorPhase.HANDING_OVER:
        wishes = [usual_wishes(orders, primary=record.secondary)]
    if record.phase is MirrorPhase.CHOOSING:
        wishes = [usual_wishes(orders, primary=one, waits_for_primary=False) for one in (record.primary, record.secondary)]
    found.extend(_decisions(orders, wishes))
    return [(name, result) for name, result in found if result != orders]


@cache
def _leader_faults(orders):
    if orders.is_disputed:
        return []
    names = NAMES[: len(orders.stored)]
    wishes = [usual_wishes(orders, primary=name) for name in names]
    wishes += [usual_wishes(orders, nodes=frozenset(nodes)) for count in (1, 2) for nodes in combinations(names, count)]
    found = list(_decisions(orders, wishes))
    nothing = (None,) * len(names)
    for old in dict.fromkeys((None, orders.record, *orders.stored)):
        restored = Orders(old, orders.stored, nothing, nothing, is_disputed=True)
        found.append((f"the cluster is restored with {_describe(old)}", _normal_orders(restored)))
    return found


def _decisions(orders, all_wishes):
    for record in dict.fromkeys(decide(orders, wishes) for wishes in all_wishes):
        if record is None or (record == orders.record and not orders.is_disputed):
            continue
        choices = [(old,) if orders.is_disputed else (old, orders.record) for old in orders.delayed]
        for delayed in product(*choices):
            yield f"the leader orders {_describe(record)}", with_record(orders._replace(delayed=delayed), record)


def _normal_orders(orders):
    """Drop the messages that the rules will ignore, and number the epochs from 1. Only their order matters."""
    delayed = tuple(
        order if order is not None and order != stored and node_rules.replaces(order, stored) else None
        for order, stored in zip(orders.delayed, orders.stored, strict=True)
    )
    reports = tuple(
        one if one is not None and (orders.is_disputed or rules.current_looks(orders.record, [one])) else None
        for one in orders.reports
    )
    present = (orders.record, *orders.stored, *delayed, *(one.order for one in reports if one is not None))
    ranks = {epoch: rank for rank, epoch in enumerate(sorted({order.epoch for order in present if order is not None}), 1)}

    def ranked(order):
        return order and replace(order, epoch=ranks[order.epoch])

    normal = Orders(
        record=ranked(orders.record),
        stored=tuple(map(ranked, orders.stored)),
        delayed=tuple(map(ranked, delayed)),
        reports=tuple(one and replace(one, order=ranked(one.order)) for one in reports),
        is_disputed=orders.is_disputed,
    )
    return _unique(normal)


def _describe(order):
    return "no record" if order is None else f"{order.phase.name} on {order.primary}{order.secondary}"


def _put(values, number, value):
    return (*values[:number], value, *values[number + 1 :])
