"""What a node is told about its mirrors and their images, and how its reports reach the engine."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from stackd.api.agent.images import PrefetchRequest
from stackd.api.agent.messages import Assignments, Welcome
from stackd.api.agent.mirrors import MIRRORS_FEATURE, MirrorAssignments, MirrorReports
from stackd.base.records import encode
from stackd.engine.admit.inputs import ReportMirrors
from stackd.engine.mirrors.rules import first_order
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values import PushedImage, SealedLogin
from stackd.engine.state.values.mirrors import CopyState, MirrorReport
from stackd.images.logins import RegistryLogin
from stackd.images.reference import normalize_image_name
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.dispatcher.image_prefetch import Pull
from stackd.manager.dispatcher.mirrors import mirror_assignments
from stackd.manager.dispatcher.standby_images import standby_pulls
from tests.support.builders.manager import NODE, NOW, a_hello, unseal
from tests.support.builders.mirrors import GIB, MirrorCluster, a_mirrored_database, mirrored, mounting
from tests.unit.manager.dispatcher.sessions_support import scenario

MIRROR = Mirror(id="m1", number=1, order=first_order(NODE, GIB), size_bytes=GIB, phase_since=NOW)
REPORT = MirrorReport(mirror="m1", node_id=NODE, order=MIRROR.order, copy=CopyState())


async def open_with_mirrors(agent):
    hello = a_hello()
    await agent.stream.send(replace(hello, description=replace(hello.description, features=(MIRRORS_FEATURE,))))
    assert isinstance(await agent.next(), Welcome)
    mirrors = await agent.next()
    assert isinstance(await agent.next(), Assignments)
    return mirrors


def submitted(harness):
    return [given for given in harness.inputs if isinstance(given, ReportMirrors)]


def test_a_node_gets_its_mirrors_before_its_tasks_and_then_only_changes():
    async def main(harness, connect):
        agent = connect()
        assert await open_with_mirrors(agent) == MirrorAssignments()
        harness.write(MIRROR)
        assert [one.order for one in (await agent.next()).mirrors] == [MIRROR.order]
        harness.write(replace(MIRROR, reports=(REPORT,)))
        await agent.nothing_comes()
        harness.write(delete=[MIRROR])
        assert await agent.next() == MirrorAssignments()

    scenario(main)


def test_a_node_of_the_previous_release_hears_nothing_of_mirrors():
    async def main(harness, connect):
        agent = connect()
        await agent.open()
        harness.write(MIRROR)
        await agent.nothing_comes()

    scenario(main)


def test_a_cluster_without_mirrors_takes_no_step_for_an_empty_report():
    async def main(harness, connect):
        agent = connect()
        await open_with_mirrors(agent)
        await agent.stream.send(MirrorReports())
        await asyncio.sleep(1)
        assert submitted(harness) == []

    scenario(main)


def test_the_last_reports_are_submitted_again_when_a_dispute_has_dropped_them():
    async def main(harness, connect):
        agent = connect()
        await open_with_mirrors(agent)
        await agent.stream.send(MirrorReports(reports=(REPORT,), unknown=("m2",)))
        await asyncio.sleep(1)
        harness.write(replace(MIRROR, is_disputed=True, unheard=(NODE,)))
        await asyncio.sleep(1)
        assert submitted(harness) == [ReportMirrors(node_id=NODE, reports=(REPORT,), unknown=("m2",))] * 2

    scenario(main, MIRROR)


def test_both_nodes_get_each_others_tunnel_address_and_a_secret_that_is_not_stored():
    view = a_mirrored_database().view
    (first,), (second,), third = (mirror_assignments(view, node, b"key") for node in ("node1", "node2", "node3"))
    assert first.address == second.peer_address == view.node_statuses.get("node1").tunnel_address != first.peer_address
    assert first.secret == second.secret != mirror_assignments(view, "node1", b"other key")[0].secret
    assert first.secret.encode() not in encode(view.mirror_of("data"))
    assert third == ()


def test_a_task_is_told_which_of_its_volumes_are_mirrored():
    (message,) = NodeAssignments(a_mirrored_database().view, "node1", unseal).complete()
    assert [task.mirrored_volumes for task in message.tasks] == [("data",)]


def with_image(image):
    cluster = MirrorCluster()
    for number in (1, 2, 3):
        status = cluster.view.node_statuses.get(f"node{number}")
        cluster.describe_node(number, executors=("docker", "container"), mirror_support=status.description.mirror_support)
    cluster.run(mounting("data", image=image), mirrored())
    cluster.until_whole()
    return cluster


def test_the_second_node_fetches_the_image_and_gets_the_login_for_it():
    cluster = with_image("shop.test/db:1")
    assert list(standby_pulls(cluster.view)) == [Pull("node2", PrefetchRequest(image="shop.test/db:1"))]
    login = RegistryLogin(registry="shop.test", user="ann", password="s3cret")
    sealed = SealedLogin(registry="shop.test", sealed=encode(login)[::-1], created_at=NOW)
    cluster.put(replace(cluster.view.cluster, logins=(sealed,)))
    told = {node: NodeAssignments(cluster.view, node, unseal).complete()[0].logins for node in ("node2", "node3")}
    assert told == {"node2": (login,), "node3": None}


def test_the_second_node_fetches_a_pushed_image_from_the_managers():
    cluster = with_image("db:1")
    pushed = PushedImage(name=normalize_image_name("db:1"), content="abc", size_bytes=1, pushed_at=NOW)
    cluster.put(replace(cluster.view.cluster, images=(pushed,)))
    assert [pull.request.pushed for pull in standby_pulls(cluster.view)] == [pushed]
