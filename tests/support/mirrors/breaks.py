"""Planted breaks of the mirrors' rules. Each takes the rule's function, and returns a broken one."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.agent.mirrors.next_action import Action
from stackd.engine.mirrors import rules
from stackd.engine.state.values.mirrors import Disk, Link, MirrorPhase


def misreading(function, change):
    """Return a rule that gets the nodes' looks as `change` alters them."""
    return lambda order, copies: function(order, {node_id: change(copy) for node_id, copy in copies.items()})


def counts_late_reports(current_looks):
    return lambda order, reports: current_looks(order, [replace(report, order=order) for report in reports])


def chooses_before_the_link_is_cut(proven_nodes):
    return misreading(proven_nodes, lambda copy: replace(copy, link=Link.DOWN))


def trusts_a_rebooted_copy(proven_nodes):
    return misreading(proven_nodes, lambda copy: replace(copy, disk=Disk.UP_TO_DATE) if copy.disk is Disk.CONSISTENT else copy)


def overlooks_a_new_generation(proven_nodes):
    return misreading(proven_nodes, lambda copy: replace(copy, is_ahead=False))


def trusts_a_copy_that_was_catching_up(proven_nodes):
    return lambda order, copies: proven_nodes(replace(order, was_whole=True), copies)


def mixes_two_resyncs(are_in_sync):
    return lambda primary, secondary: are_in_sync(primary, replace(secondary, last_resync=primary.last_resync))


def goes_on_after_one_report(_):
    def recovered_order(order, reports, answered):
        return next((replace(report.order, epoch=rules.EPOCH_GAP) for report in reports), None)

    return recovered_order


def follows_older_orders(_):
    return lambda order, stored: True


def with_step(next_action, action, applies):
    """Return a `next_action` that takes another step wherever `applies` says so."""

    def broken(order, node_id, copy, *, has_connected):
        return action if applies(order, node_id, copy) else next_action(order, node_id, copy, has_connected=has_connected)

    return broken


def is_detached(copy):
    return copy.disk is Disk.CONSISTENT and not copy.is_attached


def resumes_by_itself(next_action):
    return with_step(next_action, Action.RESUME, lambda order, _, copy: copy.is_frozen and order.phase is MirrorPhase.WHOLE)


def starts_again_while_linked(next_action):
    """The primary acts as if it were alone once its disk has failed."""

    def broken(order, node_id, copy, *, has_connected):
        if order.phase is MirrorPhase.WHOLE and node_id == order.primary and not copy.is_serving:
            order = replace(order, phase=MirrorPhase.ALONE)
        return next_action(order, node_id, copy, has_connected=has_connected)

    return broken


def trusts_the_bitmap_of_a_rebooted_copy(next_action):
    return with_step(next_action, Action.ATTACH, lambda order, _, copy: order.phase is MirrorPhase.ALONE and is_detached(copy))


def resumes_before_it_kills(release):
    return lambda copy: release(replace(copy, has_users=False))
