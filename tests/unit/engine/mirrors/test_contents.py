"""How mirrors are created, how volumes move into and out of them, and how they grow."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import RemoveStack, StartOneOff, UpdateCluster
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.services.task_waits import MIRROR_BUSY, MIRROR_UNAVAILABLE
from stackd.engine.state.values.mirrors import IncomingVolume, MirrorPhase
from stackd.engine.state.values.nodes import MirrorSupport
from stackd.engine.state.values.stacks import StackKeys
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.spec.stack import ServiceMode
from tests.support.builders.engine import TEST_USER, ToyCluster, on, once, settings
from tests.support.builders.mirrors import GIB, MirrorCluster, a_mirrored_database, mirrored, mounting

NO_DRBD = MirrorSupport(obstacle="its kernel lacks DRBD", hint="install the module")
CONSENT = (StackKeys(stack="shop", unmirrored=("shop_web",)),)


def a_plain_database(node=2, **fields):
    """Return a cluster in which `shop_web` has data on one node, and no mirror."""
    cluster = MirrorCluster()
    others = [number for number in (1, 2, 3) if number != node]
    for number in others:
        cluster.crash(number)
    cluster.run(mounting("data", **fields))
    cluster.settle()
    for number in others:
        cluster.join(number)
    return cluster


def test_both_copies_go_to_nodes_that_can_hold_one_and_suit_all_services():
    cluster = MirrorCluster(6)
    cluster.set_support(1, NO_DRBD)
    cluster.set_support(2, MirrorSupport(free_bytes=GIB - 1))
    cluster.drain(4)
    worker = mounting("data", placement=on("node.hostname!=host3"))
    cluster.deploy(("web", mounting("data"), mirrored()), ("worker", worker, settings()))
    cluster.until_whole()
    assert cluster.pair() == (5, 6)


def test_space_that_another_mirror_has_yet_to_reserve_counts_as_taken():
    cluster = MirrorCluster(2)
    for number in (1, 2):
        cluster.set_support(number, MirrorSupport(free_bytes=3 * GIB))
    cluster.deploy(("web", mounting("data"), mirrored(2)), ("other", mounting("more"), mirrored(2)))
    assert {cluster.pair("data"), cluster.pair("more")} == {(1,), (2,)}


def test_a_new_service_waits_and_says_why_while_no_node_can_hold_its_mirror():
    cluster = MirrorCluster(2)
    cluster.set_support(1, NO_DRBD)
    cluster.set_support(2, None)
    cluster.run(mounting("data"), mirrored())
    assert cluster.waits() == (
        MIRROR_UNAVAILABLE,
        "no node can hold the mirror of data: host1: its kernel lacks DRBD (install the module); "
        "host2: its stackd doesn't support mirrors (upgrade the node)",
    )
    cluster.set_support(2, MirrorSupport(free_bytes=GIB))
    cluster.settle()
    assert (cluster.pair(), cluster.mirror().is_planned) == ((2,), False)


def test_no_mirror_is_made_without_encryption():
    cluster = MirrorCluster()
    cluster.put(replace(cluster.view.cluster, encrypts_traffic=False, tunnel_stage=TunnelStage.OFF))
    cluster.run(mounting("data"), mirrored())
    assert "--encrypt-traffic" in cluster.waits()[1]


def test_a_creation_starts_again_elsewhere_if_its_node_dies():
    cluster = MirrorCluster()
    cluster.run(mounting("data"), mirrored())
    cluster.lose(1)
    cluster.until_whole()
    assert cluster.pair() == (2, 3)
    assert len(cluster.view.mirrors) == 1


@pytest.mark.parametrize("fields", [{}, {"restart": once()}])
def test_adding_the_key_keeps_the_data_on_its_node_and_stops_the_service_once(fields):
    cluster = a_plain_database(**fields)
    (copy,), (task,) = cluster.view.copies_of("data"), cluster.live()
    cluster.run(mounting("data", **fields), mirrored())
    assert cluster.mirror().incoming == (IncomingVolume(name="data", source="node2"),)
    cluster.until(lambda: cluster.mirror().order.phase is not MirrorPhase.CREATING)
    assert cluster.live() == [task]
    cluster.until(lambda: cluster.live() != [task])
    assert cluster.waits() == (MIRROR_BUSY, "volume data is being copied into the mirror of data on host2")
    cluster.until_whole()
    assert (len(cluster.tasks()), cluster.serving_nodes()) == (2, ["node2"])
    assert [one.identity for one in cluster.view.copies_of("data")] == [copy.identity]


def test_a_service_runs_on_while_its_data_cannot_be_copied_in():
    cluster = a_plain_database()
    tasks = cluster.tasks()
    cluster.drbd.errors["node2"] = "volume data needs 3 GiB"
    cluster.run(mounting("data"), mirrored())
    cluster.rounds(20, MINUTE)
    assert (cluster.tasks(), cluster.mirror().volumes) == (tasks, ())
    cluster.run(mounting("data", image="v2"), mirrored())
    cluster.settle()
    del cluster.drbd.errors["node2"]
    cluster.until_whole()


def outcome(cluster):
    return cluster.view.outcomes.get(cluster.view.service_named("shop_web").id)


def test_adding_the_key_converges_only_after_the_stop():
    cluster = a_plain_database()
    (task,) = cluster.live()
    cluster.run(mounting("data"), mirrored())
    cluster.until(lambda: outcome(cluster).state is OutcomeState.CONVERGED)
    assert cluster.mirror().volumes == ("data",)
    assert task not in cluster.live()
    assert cluster.serving_nodes() == ["node2"]


def test_removing_the_key_converges_only_after_the_stop():
    cluster = a_mirrored_database()
    (task,) = cluster.live()
    cluster.run(mounting("data"), settings(), ignored_keys=CONSENT)
    cluster.until(lambda: outcome(cluster).state is OutcomeState.CONVERGED)
    assert cluster.view.mirror_of("data") is None
    assert task not in cluster.live()


def test_data_that_does_not_fit_fails_only_the_change_that_adds_the_key():
    cluster = a_plain_database()
    cluster.drbd.errors["node2"] = "volume data needs 3 GiB"
    cluster.run(mounting("data"), mirrored())
    cluster.rounds(20, MINUTE)
    assert outcome(cluster).cause.detail == "cannot move its volumes into the mirror of data on host2: volume data needs 3 GiB"
    cluster.run(mounting("data", image="v2"), mirrored())
    cluster.rounds(20, MINUTE)
    assert outcome(cluster).state is OutcomeState.CONVERGED


def test_trouble_with_the_link_neither_fails_nor_delays_the_change_that_adds_the_key():
    cluster = a_plain_database()
    cluster.drbd.measuring.add("node2")
    cluster.run(mounting("data"), mirrored())
    cluster.rounds(20, MINUTE)
    cluster.drbd.link_errors["node2"] = "cannot connect: Address already in use"
    cluster.rounds(3)
    assert outcome(cluster).state is OutcomeState.ROLLING
    cluster.drbd.measuring.clear()
    cluster.until(lambda: outcome(cluster).state is OutcomeState.CONVERGED)
    assert cluster.mirror().volumes == ("data",)


def test_a_service_stops_for_the_copy_only_once_its_data_is_known_to_fit():
    cluster = a_plain_database()
    tasks = cluster.tasks()
    cluster.drbd.measuring.add("node2")
    cluster.run(mounting("data"), mirrored())
    cluster.rounds(20, MINUTE)
    assert (cluster.tasks(), cluster.mirror().volumes) == (tasks, ())
    cluster.drbd.measuring.clear()
    cluster.until_whole()
    assert cluster.mirror().volumes == ("data",)


def test_a_service_runs_on_if_the_node_with_its_data_cannot_hold_a_mirror():
    cluster = a_plain_database()
    cluster.set_support(2, NO_DRBD)
    cluster.run(mounting("data", image="v2"), mirrored())
    cluster.settle()
    assert (cluster.serving_nodes(), len(cluster.view.mirrors)) == (["node2"], 0)


def test_a_volume_from_before_stackd_is_copied_in_and_not_created():
    cluster = MirrorCluster()
    cluster.describe_node(3, mirror_support=MirrorSupport(free_bytes=GIB), unmarked_volumes=("data",))
    cluster.run(mounting("data"), mirrored())
    assert cluster.mirror().incoming == (IncomingVolume(name="data", source="node3"),)
    cluster.until_whole()
    assert (len(cluster.tasks()), cluster.serving_nodes()) == (1, ["node3"])


def test_a_new_volume_joins_the_mirror_of_its_service():
    cluster = a_mirrored_database()
    cluster.run(mounting("data", "uploads"), mirrored())
    cluster.until_whole()
    assert cluster.mirror().volumes == ("data", "uploads")
    cluster.lose(1)
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])
    assert {copy.key for copy in cluster.view.volumes.values()} == {"data@node2", "uploads@node2"}


def test_the_size_rises_once_both_nodes_have_reserved_it():
    cluster = a_mirrored_database()
    tasks = cluster.tasks()
    cluster.drbd.full.add("node2")
    cluster.run(mounting("data"), mirrored(3))
    cluster.rounds(10)
    assert (cluster.mirror().size_bytes, cluster.mirror().order.size_bytes, cluster.mirror().is_whole) == (3 * GIB, GIB, True)
    cluster.drbd.full.clear()
    cluster.until(lambda: cluster.mirror().order.size_bytes == 3 * GIB)
    assert cluster.mirror().is_planned
    cluster.until_whole()
    assert [task.id for task in cluster.tasks()] == [task.id for task in tasks]


def test_a_size_that_was_never_reached_can_be_taken_back():
    cluster = a_mirrored_database()
    cluster.drbd.full.add("node2")
    cluster.run(mounting("data"), mirrored(90))
    assert cluster.deploy(("web", mounting("data"), mirrored(1))).changed
    assert cluster.mirror().size_bytes == GIB


def test_a_smaller_size_is_refused_except_in_a_rollback():
    cluster = a_mirrored_database()
    first = min(cluster.view.revisions.values(), key=lambda revision: revision.id).id
    cluster.run(mounting("data"), mirrored(3))
    cluster.until(lambda: cluster.mirror().order.size_bytes == 3 * GIB)
    (violation,) = cluster.deploy(("web", mounting("data"), mirrored(2))).violations
    assert (violation.code, violation.key) == ("volume.mirror.smaller", "services.web.x-stackd.volumes.mirror")
    assert cluster.deploy(("web", mounting("data"), mirrored(1)), back_from=first).changed
    assert cluster.deploy(("web", mounting("data", image="v2"), mirrored(1))).changed
    assert cluster.mirror().size_bytes == 3 * GIB


def test_a_mirror_outlasts_the_key_until_a_user_consents():
    cluster = a_mirrored_database()
    (copy,) = cluster.view.copies_of("data")
    cluster.run(mounting("data"), settings())
    cluster.lose(1)
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])
    cluster.join(1)
    cluster.until_whole()

    cluster.run(mounting("data"), settings(), ignored_keys=CONSENT)
    assert cluster.waits() == (MIRROR_BUSY, "volume data is being copied out of the mirror of data on host2")
    cluster.until(lambda: not cluster.view.mirrors)
    cluster.settle()
    assert cluster.serving_nodes() == ["node2"]
    assert [(one.node_id, one.identity) for one in cluster.view.copies_of("data")] == [("node2", copy.identity)]
    assert all(host.files is None for model in cluster.drbd.mirrors.values() for host in model.hosts)


def test_a_failover_while_the_volumes_move_out_repeats_that_on_the_new_primary():
    cluster = a_mirrored_database()
    cluster.run(mounting("data"), settings(), ignored_keys=CONSENT)
    cluster.lose(1)
    cluster.until(lambda: cluster.view.mirror_of("data") is None)
    cluster.settle()
    assert cluster.serving_nodes() == ["node2"]
    cluster.join(1)
    cluster.until(lambda: not cluster.view.mirrors)


@pytest.mark.parametrize(("has_failed", "link_error"), [(False, ""), (False, "cannot connect"), (True, "")])
def test_the_key_calls_off_only_a_move_out_that_has_failed(has_failed, link_error):
    cluster = a_mirrored_database()
    key = cluster.mirror().id
    cluster.drbd.link_errors["node1"] = link_error
    if has_failed:
        cluster.drbd.errors["node1"] = "no room for the plain volume"
    cluster.rounds(2)
    cluster.run(mounting("data"), settings(), ignored_keys=CONSENT)
    cluster.run(mounting("data"), mirrored())
    cluster.drbd.errors.clear()
    cluster.until(lambda: not cluster.mirror().outgoing)
    cluster.until_whole()
    assert (cluster.mirror().id == key) is has_failed


def test_a_mirror_outlasts_its_stack_and_serves_it_again():
    cluster = a_mirrored_database()
    key = cluster.mirror().id
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    cluster.lose(1)
    cluster.until(lambda: cluster.pair() == (2, 1))
    cluster.run(mounting("data"), mirrored())
    cluster.settle()
    assert (cluster.mirror().id, cluster.serving_nodes()) == (key, ["node2"])


def test_jobs_and_one_off_commands_run_on_the_primary():
    cluster = a_mirrored_database()
    cluster.drain(1)
    cluster.until_whole()
    job = settings(mode=ServiceMode.REPLICATED_JOB)
    cluster.deploy(("web", mounting("data"), mirrored()), ("migrate", mounting("data"), job))
    cluster.submit(StartOneOff(name="shop_web-run-1", service="shop_web", command=("true",), principal=TEST_USER))
    cluster.rounds(10)
    assert cluster.serving_nodes("shop_migrate") == cluster.serving_nodes("shop_web-run-1") == ["node2"]


def test_two_mirrors_cannot_be_joined():
    cluster = MirrorCluster()
    both = (("web", mounting("data"), mirrored()), ("files", mounting("uploads"), mirrored()))
    cluster.deploy(*both)
    reply = cluster.deploy(*both, ("backup", mounting("data", "uploads"), settings()))
    assert reply.message == "shop_backup would join the mirror of data and the mirror of uploads, which cannot become one"


def test_a_volume_with_data_on_another_node_cannot_join():
    cluster = a_plain_database(node=3)
    both = (("web", mounting("data"), settings()), ("files", mounting("uploads"), mirrored()))
    cluster.deploy(*both)
    cluster.until_whole("uploads")
    reply = cluster.deploy(("web", mounting("data", "uploads"), settings()), both[1])
    assert (reply.code, reply.hint) == (
        "volume.mirror.split",
        "bring them together first: `stackd volume move data --to host1`",
    )


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ((mounting("data"), settings(mode=ServiceMode.GLOBAL)), "it is global"),
        ((mounting(), mirrored()), "it has no named volume"),
    ],
)
def test_admission_refuses_what_a_file_would_be_refused_for(service, reason):
    cluster = a_mirrored_database()
    reply = cluster.deploy(("web", mounting("data"), mirrored()), ("other", *service))
    assert reply.code == "spec.mirror.conflict"
    assert reason in reply.message


def test_encryption_cannot_be_turned_off_under_a_mirror():
    cluster = a_mirrored_database()
    assert cluster.submit(UpdateCluster(principal=TEST_USER, encrypts_traffic=False)).code == "cluster.encryption.needed"


def test_the_key_is_refused_beside_managers_of_the_previous_release():
    cluster = ToyCluster(level=13)
    assert cluster.deploy(("web", mounting("data"), mirrored())).code == "cluster.upgrading"
