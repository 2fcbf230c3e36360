"""A node's loop for its copies follows the leader's orders, on the model of DRBD."""

from __future__ import annotations

import asyncio
import errno
from dataclasses import replace
from functools import wraps

from msgspec import structs

from stackd.agent.mirrors import node as node_module
from stackd.agent.mirrors.order_file import OrderFile, list_copies
from stackd.api.agent.mirrors import MirrorAssignments, MirrorReports
from stackd.engine.state.values.mirrors import Disk, Link, MirrorAssignment, MirrorPhase
from tests.support.mirrors import kernel
from tests.support.mirrors.nodes import NAME, SIZE, running_pair, until

WHOLE, ALONE, CHOOSING = MirrorPhase.WHOLE, MirrorPhase.ALONE, MirrorPhase.CHOOSING


def on_pair(test):
    """Run an async test with a new pair of nodes."""

    def run(tmp_path, monkeypatch):
        async def main():
            async with running_pair(tmp_path) as pair:
                pair.patch = monkeypatch.setattr
                await test(pair, pair.a, pair.b)

        asyncio.run(main())

    run = wraps(test)(run)
    del run.__wrapped__  # pytest would take the test's parameters for fixtures
    return run


async def whole_with_task(pair):
    await pair.reach(WHOLE, pair.a)
    pair.change(lambda hosts: kernel.start_task(hosts, 0))
    for node in pair.nodes:
        node.calls.clear()


def looks_for(node, phase):
    return [report.copy for message in node.messages for report in message.reports if report.order.phase is phase]


@on_pair
async def test_new_mirror_becomes_whole_and_no_report_precedes_the_attempt_to_connect(pair, a, b):
    await pair.reach(WHOLE, a)
    assert (a.calls, b.calls) == (["reserve", "create", "connect"], ["reserve", "reset", "connect"])
    assert (a.files.may_start, b.files.may_start) == (True, False)
    assert all(copy.link is not Link.DOWN for node in (a, b) for copy in looks_for(node, MirrorPhase.CATCHING_UP))
    assert (a.report.number, a.report.reserved_bytes, a.report.error) == (3, SIZE, "")


@on_pair
async def test_lost_link_resumes_the_primary_and_no_report_precedes_the_cut(pair, a, b):
    await whole_with_task(pair)
    pair.cut_wire()
    await until(lambda: "resume" in a.calls)
    assert a.calls[:2] == ["disconnect", "resume"]
    assert {copy.link for node in (a, b) for copy in looks_for(node, CHOOSING)} == {Link.DOWN}
    assert a.host.has_users


@on_pair
async def test_deposed_primary_kills_its_users_and_drops_its_disk_before_their_writes_return(pair, a, b):
    await whole_with_task(pair)
    pair.unreachable.add(a)
    pair.wishes = replace(pair.wishes, waits_for_primary=False)
    pair.cut_wire()
    await until(lambda: b.files.may_start)
    pair.change(lambda hosts: kernel.start_task(hosts, 1))
    pair.unreachable.clear()
    pair.wishes = replace(pair.wishes, primary="b")
    pair.is_wired = True
    await pair.reach(WHOLE, b)
    assert a.calls == ["disconnect", "kill_users", "drop_disk", "resume", "unmount", "tear_down", "reset", "connect"]


@on_pair
async def test_planned_switch_waits_for_the_task(pair, a, b):
    await whole_with_task(pair)
    pair.wishes = replace(pair.wishes, primary="b")
    await pair.reach(MirrorPhase.HANDING_OVER, a)
    assert (a.calls, a.files.may_start, a.report.error) == ([], False, "")
    pair.change(lambda hosts: kernel.stop_task(hosts, 0))
    await pair.reach(WHOLE, b)
    assert a.calls == ["unmount", "demote", "disconnect", "connect"]


@on_pair
async def test_unmount_that_hangs_delays_neither_the_cut_nor_the_resumption_and_lets_no_task_start(pair, a, b):
    await pair.reach(WHOLE, a)
    a.hold("unmount")
    pair.wishes = replace(pair.wishes, primary="b")
    pair.decide()
    await until(lambda: "unmount" in a.calls)
    pair.wishes = replace(pair.wishes, primary="a")
    pair.cut_wire()
    await until(lambda: "resume" in a.calls)
    await pair.reach(ALONE, a)
    assert not a.files.may_start
    a.let_go("unmount")
    await until(lambda: a.files.may_start)
    assert "demote" not in a.calls


@on_pair
async def test_reserving_space_delays_no_step_and_is_reported_once_it_has_ended(pair, a, b):
    await whole_with_task(pair)
    a.hold("reserve")
    pair.extras[a] = pair.extras[b] = {"reserve_bytes": 2 * SIZE}
    pair.decide()
    await until(lambda: "reserve" in a.calls)
    pair.cut_wire()
    await until(lambda: "resume" in a.calls)
    assert a.report.reserved_bytes == SIZE
    a.let_go("reserve")
    await until(lambda: a.report.reserved_bytes == b.report.reserved_bytes == 2 * SIZE)

    pair.is_wired = True
    pair.wishes = replace(pair.wishes, size_bytes=2 * SIZE)
    await pair.reach(WHOLE, a)
    assert a.report.copy.size_bytes == 2 * SIZE
    await until(lambda: "fill_device" in a.calls[a.calls.index("grow") :])


@on_pair
async def test_order_is_not_answered_while_a_step_of_the_previous_one_runs(pair, a, b):
    b.hold("connect")
    pair.decide()
    await until(lambda: "connect" in b.calls)
    pair.wishes = replace(pair.wishes, is_secondary_down=True)
    pair.decide()
    await until(lambda: "disconnect" in a.calls)
    await asyncio.sleep(0.05)
    assert b.report.order.phase is MirrorPhase.PREPARING
    pair.wishes = replace(pair.wishes, is_secondary_down=False)
    b.let_go("connect")
    await pair.reach(WHOLE, a)


@on_pair
async def test_failing_step_is_reported_and_retried_with_growing_delays(pair, a, b):
    b.failing.add("reset")
    pair.decide()
    await until(lambda: b.report is not None and b.report.error == "cannot prepare the second copy: planted")
    await asyncio.sleep(0.4)
    assert b.calls.count("reset") <= 6
    b.failing.clear()
    await pair.reach(WHOLE, a)
    assert b.report.error == ""


@on_pair
async def test_refused_connections_are_paced_across_their_orders(pair, a, b):
    b.refuses_links = True
    pair.decide()
    await until(lambda: b.calls.count("connect") == 1)
    began = asyncio.get_running_loop().time()
    await until(lambda: b.calls.count("connect") == 4)
    assert asyncio.get_running_loop().time() - began > 0.5
    assert "keeps refusing the link" in b.report.error
    b.refuses_links = False
    await pair.reach(WHOLE, a)
    assert b.report.error == ""


@on_pair
async def test_order_that_cannot_be_stored_is_neither_followed_nor_answered(pair, a, b):
    await whole_with_task(pair)
    store = OrderFile.store

    def fail_on_a(self, stored):
        if self.path.is_relative_to(a.directory):
            raise OSError(errno.EIO, "planted")
        store(self, stored)

    pair.patch(OrderFile, "store", fail_on_a)
    pair.cut_wire()
    await until(lambda: a.report.error == "cannot store the order: planted")
    assert (a.report.order.phase, a.calls) == (WHOLE, [])
    pair.patch(OrderFile, "store", store)
    await until(lambda: "resume" in a.calls)


@on_pair
async def test_rebooted_node_only_looks_until_a_session_brings_an_order_that_is_not_older(pair, a, b):
    pair.wishes = replace(pair.wishes, nodes=frozenset("a"))
    await pair.reach(ALONE, a)
    await a.stop()
    pair.change(lambda hosts: kernel.reboot(hosts, 0))
    pair.unreachable.add(a)
    a.calls.clear()
    a.messages.clear()
    await a.start()
    await until(lambda: a.mirrors.reports().reports)
    assert a.messages == []

    older = structs.replace(pair.order, epoch=pair.order.epoch - 1)
    for order in (None, older):
        a.mirrors.assign(MirrorAssignments(mirrors=(MirrorAssignment(mirror=NAME, number=3, order=order),)))
        await asyncio.sleep(0.05)
    await until(lambda: a.report)
    assert (a.report.order, a.report.copy.disk, a.calls) == (pair.order, Disk.CONSISTENT, [])

    pair.unreachable.clear()
    pair.decide()
    await until(lambda: a.files.may_start)
    assert a.calls[:3] == ["attach", "promote", "mount"]


@on_pair
async def test_primary_whose_files_are_gone_makes_no_new_ones(pair, a, b):
    pair.wishes = replace(pair.wishes, nodes=frozenset("a"))
    await pair.reach(ALONE, a)
    a.calls.clear()
    a.reserved_bytes = 0
    pair.hosts = (kernel.Host(), b.host)
    a.on_event()
    await until(lambda: "are missing or damaged" in a.report.error)
    assert a.calls == []


@on_pair
async def test_copy_is_deleted_only_once_no_order_names_it(pair, a, b):
    pair.extras[b] = {"removes_files": True}
    await pair.reach(WHOLE, a)
    assert "remove_files" not in b.calls
    pair.wishes = replace(pair.wishes, nodes=frozenset("a"))
    pair.decide()
    await until(lambda: b.messages[-1] == MirrorReports())
    assert b.calls[-2:] == ["tear_down", "remove_files"]
    assert list(b.directory.iterdir()) == []


@on_pair
async def test_shutdown_of_the_primary_lets_the_leader_switch_and_invites_no_new_link(pair, a, b):
    await pair.reach(WHOLE, a)
    a.calls.clear()
    a.mirrors.expect_shutdown()
    shutdown = asyncio.create_task(a.mirrors.stop_for_host(lambda: True))
    pair.wishes = replace(pair.wishes, primary="b")
    pair.decide()
    assert await shutdown == ()
    await until(lambda: b.files.may_start)
    assert a.calls == ["unmount", "demote", "disconnect", "unmount", "tear_down"]
    assert b.calls.count("connect") == 1


@on_pair
async def test_primary_that_is_letting_go_is_not_chosen_again(pair, a, b):
    await pair.reach(WHOLE, a)
    pair.patch(node_module, "SWITCH_SECONDS", 0)
    a.hold("tear_down")
    shutdown = asyncio.create_task(a.mirrors.stop_for_host(lambda: True))
    await until(lambda: "tear_down" in a.calls and pair.order.phase is not WHOLE)
    await asyncio.sleep(0.05)
    a.let_go("tear_down")
    await shutdown
    assert pair.order.primary == "b"


@on_pair
async def test_shutdown_of_the_secondary_lets_the_primary_go_on_alone(pair, a, b):
    await whole_with_task(pair)
    assert await b.mirrors.stop_for_host(lambda: True) == ()
    await until(lambda: "resume" in a.calls)
    assert (pair.order.primary, b.host.disk, a.host.has_users) == ("a", None, True)


@on_pair
async def test_shutdown_without_a_leader_frees_a_frozen_primary(pair, a, b):
    await whole_with_task(pair)
    pair.is_deciding = False
    pair.cut_wire()
    await until(lambda: a.report.copy.is_frozen)
    assert await a.mirrors.stop_for_host(lambda: False) == ()
    assert a.calls == ["disconnect", "kill_users", "drop_disk", "resume", "unmount", "tear_down"]


@on_pair
async def test_shutdown_goes_on_without_a_copy_that_hangs(pair, a, b):
    await pair.reach(WHOLE, a)
    pair.patch(node_module, "RELEASE_SECONDS", 0.1)
    a.hold("unmount")
    assert await a.mirrors.stop_for_host(lambda: False) == (NAME,)


@on_pair
async def test_node_that_leaves_its_cluster_keeps_the_data_but_not_the_order(pair, a, b):
    await pair.reach(WHOLE, a)
    pair.unreachable.add(b)
    await b.mirrors.leave_cluster(asyncio.sleep(0))
    assert (b.host.disk, b.host.files.has_all, list_copies(b.directory)) == (None, True, [])


@on_pair
async def test_node_that_leaves_its_cluster_does_not_wait_for_frozen_tasks(pair, a, b):
    await whole_with_task(pair)
    pair.unreachable.add(a)
    leaving = asyncio.create_task(a.mirrors.leave_cluster(until(lambda: not a.host.has_users)))
    await asyncio.sleep(0.1)
    assert a.calls == []
    pair.cut_wire()
    await leaving
    assert (a.host.disk, a.host.has_users) == (None, False)


@on_pair
async def test_node_without_mirrors_answers_with_an_empty_list_and_creates_nothing(pair, a, b):
    pair.unreachable.update(pair.nodes)
    a.mirrors.assign(MirrorAssignments(mirrors=(MirrorAssignment(mirror="../up", number=0, order=pair.order),)))
    await until(lambda: a.messages)
    assert a.messages == [MirrorReports()]
    assert not a.directory.exists()
