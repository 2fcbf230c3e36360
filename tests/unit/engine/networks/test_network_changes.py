"""A change of networks or fixed addresses that can never start stops no task, and the hints for changing a network work."""

from __future__ import annotations

import pytest

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import Applied, Rejected, SetStopped
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import NetworkAttachment, Resources
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, on, settings
from tests.support.builders.network import a_network, a_spec_on, address_of, status_of

SUBNET = "172.30.1.0/24"
ADDRESS = "172.30.1.53"
OLD = a_network("shop_back", SUBNET)
RENAMED = a_network("inner", SUBNET, internal=True)


def fixed(network="shop_back", address=ADDRESS, image="v1", others=(), **fields):
    attachments = (NetworkAttachment(network=network, addresses=(address,)), *others)
    return a_spec(image, networks=attachments, **fields)


def deploy(cluster, network, address=ADDRESS, replicas=1):
    dns = ("dns", fixed(network.name, address), settings(replicas))
    return cluster.deploy(dns, ("web", a_spec_on(network.name), settings(replicas)), objects={"networks": (network,)})


def running(network=OLD, address=ADDRESS, **options):
    cluster = ToyCluster(**options)
    deploy(cluster, network, address)
    cluster.settle()
    return cluster


def addresses(cluster, name="shop_dns"):
    return [address_of(task).partition("/")[0] for task in cluster.running(name)]


def set_stopped(cluster, stopped):
    cluster.submit(SetStopped(stacks=("shop",), stopped=stopped, principal=TEST_USER))
    cluster.rounds(10)


VXLAN = (("com.docker.network.driver.overlay.vxlanid_list", "5000"),)
BRIDGE_NAME = (("com.docker.network.bridge.name", "br-shop"),)


@pytest.mark.parametrize(
    ("old", "new", "setting"),
    [
        (OLD, RENAMED, "subnet"),
        (OLD, a_network("inner", "172.30.0.0/16"), "subnet"),
        (a_network("shop_back"), a_network("inner", "10.0.0.0/20"), "subnet"),
        (a_network("shop_back", driver_options=VXLAN), a_network("inner", driver_options=VXLAN), "VXLAN ID"),
        (a_network("shop_back", SUBNET, driver="bridge"), a_network("inner", SUBNET, driver="bridge"), "subnet"),
        (
            a_network("shop_back", driver="bridge", driver_options=BRIDGE_NAME),
            a_network("inner", driver="bridge", driver_options=BRIDGE_NAME),
            "bridge name",
        ),
    ],
)
def test_a_move_to_a_network_that_needs_what_the_old_one_has_is_refused(old, new, setting) -> None:
    cluster = ToyCluster()
    cluster.run(a_spec_on(old.name), objects={"networks": (old,)})
    cluster.settle()
    reply = cluster.deploy(("web", a_spec_on(new.name), settings()), objects={"networks": (new,)})
    assert isinstance(reply, Rejected)
    assert reply.code == "deploy.network.overlap"
    assert f"another {setting}" in reply.hint
    assert "inner" not in cluster.view.networks


def test_a_renamed_bridge_is_accepted_if_another_node_may_have_room_for_its_subnet() -> None:
    cluster = running(a_network("shop_back", SUBNET, driver="bridge"), nodes=2)
    assert isinstance(deploy(cluster, a_network("inner", SUBNET, driver="bridge")), Applied)


def test_the_hint_to_choose_a_new_name_and_subnet_moves_the_services() -> None:
    cluster = running()
    hint = deploy(cluster, a_network("shop_back", SUBNET, internal=True)).hint
    assert hint.startswith("give the network a new `name:` and another subnet, with fixed addresses to match; ")
    deploy(cluster, a_network("inner", "172.30.2.0/24", internal=True), "172.30.2.53")
    cluster.settle()
    assert addresses(cluster) == ["172.30.2.53"]


def test_the_hint_to_stop_the_stack_keeps_the_subnet_and_also_leads_back() -> None:
    cluster = running()
    steps = "run `stackd stop shop`, deploy, and run `stackd start shop`"
    assert deploy(cluster, a_network("shop_back", SUBNET, internal=True)).hint.endswith(f"change only the name, {steps}")
    for network in (RENAMED, OLD):
        assert deploy(cluster, network).hint.endswith(steps)
        set_stopped(cluster, True)
        assert isinstance(deploy(cluster, network), Applied)
        set_stopped(cluster, False)
        cluster.settle()
        assert addresses(cluster) == [ADDRESS]
        assert cluster.running()[0].attachments[0].network == status_of(cluster.view, network.name).id


def test_the_hint_names_the_other_stacks_on_the_network() -> None:
    cluster = running()
    cluster.deploy(("web", a_spec_on("shop_back"), settings()), stack="blog")
    hint = deploy(cluster, a_network("shop_back", SUBNET, internal=True)).hint
    assert "(also in blog)" in hint
    assert "`stackd stop blog shop`" in hint


def test_a_renamed_network_gets_the_subnet_once_its_services_are_scaled_to_zero() -> None:
    cluster = running()
    assert isinstance(deploy(cluster, RENAMED, replicas=0), Applied)
    cluster.settle()
    deploy(cluster, RENAMED)
    cluster.settle()
    assert addresses(cluster) == [ADDRESS]


def test_a_renamed_network_gets_the_subnet_if_its_services_are_renamed_too() -> None:
    cluster = running()
    cluster.deploy(("resolver", fixed("inner"), settings()), objects={"networks": (RENAMED,)})
    cluster.settle()
    assert addresses(cluster, "shop_resolver") == [ADDRESS]


def test_a_renamed_network_without_tasks_gets_the_subnet() -> None:
    cluster = ToyCluster()
    for network in (OLD, RENAMED):
        cluster.run(objects={"networks": (network,)})
        cluster.settle()
    assert status_of(cluster.view, "inner").pools[0].subnet == SUBNET


TAKEN = a_network("shop_more", "10.9.0.0/24")
FULL = a_network("shop_more", "10.8.0.0/30")
OBSTACLES = {
    "a constraint": (fixed(placement=on("node.labels.disk == ssd")), ()),
    "a reservation": (fixed(reservations=Resources(nano_cpus=10**12)), ()),
    "a missing image": (fixed(image=BAD), ()),
    "the subnet of another stack": (fixed(others=(NetworkAttachment(network="shop_more"),)), (TAKEN,)),
    "a full network": (fixed(others=(NetworkAttachment(network="shop_more"),)), (FULL,)),
    "the address of a node": (
        fixed(others=(NetworkAttachment(network="shop_more"),)),
        (a_network("shop_more", "192.0.2.0/24"),),
    ),
    "the address of another service": (fixed(others=(NetworkAttachment(network="blog_back", addresses=("10.9.0.9",)),)), ()),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_task_with_a_fixed_address_does_not_stop_for_a_successor_that_cannot_start(obstacle) -> None:
    cluster = running()
    cluster.join(2, address="192.0.2.2")
    blog = a_network("blog_back", "10.9.0.0/24")
    cluster.deploy(("web", fixed("blog_back", "10.9.0.9"), settings()), stack="blog", objects={"networks": (blog,)})
    cluster.settle()
    (old,) = cluster.running("shop_dns")
    spec, networks = OBSTACLES[obstacle]
    assert isinstance(cluster.deploy(("dns", spec, settings()), objects={"networks": (OLD, *networks)}), Applied)
    cluster.rounds(12, 5 * SECOND)
    assert [(task.id, task.desired) for task in cluster.running("shop_dns")] == [(old.id, TaskState.RUNNING)]

    cluster.deploy(("dns", fixed(image="v2"), settings()), objects={"networks": (OLD,)})
    cluster.settle()
    assert (cluster.images("shop_dns"), addresses(cluster)) == (["v2"], [ADDRESS])


@pytest.mark.parametrize(
    ("subnet", "address"),
    [(SUBNET, ADDRESS), ("172.30.1.0/29", "172.30.1.6")],
    ids=["stand-in", "no spare address"],
)
def test_an_update_passes_on_a_fixed_address_and_no_task_runs_without_it(subnet, address) -> None:
    cluster = ToyCluster()
    for image in ("v1", "v2", "v3"):
        services = (("dns", fixed(address=address, image=image), settings()), ("web", a_spec_on("shop_back"), settings(2)))
        cluster.deploy(*services, objects={"networks": (a_network("shop_back", subnet),)})
        for _ in range(15):
            cluster.round()
            assert addresses(cluster) in ([], [address])
        cluster.settle()
        assert cluster.images("shop_dns") == [image]


def test_a_stand_in_does_not_start_when_the_old_task_crashes() -> None:
    cluster = running()
    (old,) = cluster.running("shop_dns")
    cluster.deploy(("dns", fixed(image="v2"), settings()), objects={"networks": (OLD,)})
    cluster.until(lambda: any(task.is_stand_in for task in cluster.live("shop_dns")))
    cluster.report(old, TaskState.FAILED)
    cluster.settle()
    assert (cluster.images("shop_dns"), addresses(cluster)) == (["v2"], [ADDRESS])


def test_the_old_version_restarts_while_its_successor_waits_for_a_subnet() -> None:
    cluster = running()
    cluster.deploy(("web", a_spec(), settings()), stack="blog", objects={"networks": (a_network("blog_back", "10.9.0.0/24"),)})
    cluster.deploy(("web", a_spec_on("shop_more", image="v2"), settings()), objects={"networks": (TAKEN,)})
    cluster.rounds(5)
    cluster.report(cluster.running()[0], TaskState.FAILED)
    cluster.rounds(15, SECOND)
    assert cluster.images() == ["v1"]
