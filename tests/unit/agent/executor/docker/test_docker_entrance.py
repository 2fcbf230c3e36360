"""How containers are held until their networks are there, and what the engine is told of their networks."""

from __future__ import annotations

import asyncio
import os
import select
import threading
from pathlib import Path

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.network.attachments import engine_side, with_addresses
from stackd.agent.executor.docker.network.etc_files import hosts, wanted_servers
from stackd.agent.executor.docker.network.overlay import TaskNetworks
from stackd.agent.executor.docker.start_gate import entered, in_words, lay_out, let_in, turn_away
from stackd.base.ids import NetworkId, NodeId, ServiceId
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import Member, NetworkIntent, NetworkService, NodeNetworks, Subnet
from stackd.spec.stack import NetworkAttachment, NetworkSpec, Port
from tests.support.builders.docker import a_context

ENTER = "/.stackd/enter"
IMAGE = {"Entrypoint": ["/entry"], "Cmd": ["serve"]}


@pytest.mark.parametrize(
    ("given", "image", "expected"),
    [
        ({}, IMAGE, ([ENTER, "/entry"], ["serve"])),
        ({"Cmd": ["other"]}, IMAGE, ([ENTER, "/entry"], ["other"])),
        ({"Entrypoint": ["/mine"]}, IMAGE, ([ENTER, "/mine"], [])),
        ({"Entrypoint": [""], "Cmd": ["other"]}, IMAGE, ([ENTER], ["other"])),
        ({}, {"Entrypoint": None, "Cmd": ["serve"]}, ([ENTER], ["serve"])),
    ],
)
def test_a_container_runs_what_the_engine_would_have_run(
    given: dict[str, list[str]], image: dict[str, object], expected: tuple[list[str], list[str]]
) -> None:
    body = entered(given, image)
    assert (body["Entrypoint"], body["Cmd"]) == expected


def test_a_container_without_any_command_is_left_for_the_engine_to_refuse() -> None:
    assert entered({}, {}) == {}


@pytest.mark.parametrize("reason", [0, 2])
def test_who_waits_is_let_in_and_says_why_it_has_no_program(tmp_path: Path, reason: int) -> None:
    lay_out(tmp_path)

    def container() -> None:
        gate = os.open(tmp_path / "open", os.O_RDONLY)
        assert os.read(gate, 1) == b"\1"
        if reason:
            refused = os.open(tmp_path / "refused", os.O_WRONLY | os.O_NONBLOCK)
            os.write(refused, bytes([reason]))
            os.close(refused)
        os.close(gate)

    thread = threading.Thread(target=container)
    thread.start()
    begun: list[int] = []
    assert let_in(tmp_path, lambda: True, lambda: begun.append(1)) == reason
    assert begun == [1]
    thread.join()


def test_nobody_is_waited_for_who_has_ended(tmp_path: Path) -> None:
    lay_out(tmp_path)
    assert let_in(tmp_path, lambda: False) == 0
    turn_away(tmp_path)


def test_a_container_that_its_engine_has_lost_is_sent_away_when_its_task_is_removed(tmp_path: Path) -> None:
    networks, task = TaskNetworks(tmp_path), a_context()
    (mount,) = networks.lay_out(task)
    gate = os.open(Path(mount.source) / "open", os.O_RDONLY | os.O_NONBLOCK)
    container = select.poll()
    container.register(gate, select.POLLIN)
    assert container.poll(0) == []
    asyncio.run(networks.leave(task.id))
    assert container.poll(0) == [(gate, select.POLLHUP)]
    os.close(gate)


def test_a_program_that_is_missing_is_told_in_the_engines_words() -> None:
    assert in_words(2, ["serve"]) == 'exec: "serve": executable file not found in $PATH'
    assert in_words(13, ["/serve"]) == 'exec: "/serve": permission denied'


DOCKERS = "127.0.0.1\tlocalhost\n10.1.1.1\tdb\n172.17.0.5\tc0ffee\n"


def test_a_containers_own_name_stands_for_the_address_at_which_others_find_it() -> None:
    expected = "127.0.0.1\tlocalhost\n10.1.1.1\tdb\n10.0.16.5\tc0ffee\n"
    assert hosts(DOCKERS, "c0ffee", "172.17.0.5", "10.0.16.5") == expected
    assert hosts("127.0.0.1\tlocalhost\n10.1.1.1\tdb\n", "c0ffee", "", "10.0.16.5") == expected


def test_resolvers_that_the_engines_owner_names_are_asked_and_else_those_of_the_host() -> None:
    host = "nameserver 192.0.2.1\nnameserver 192.0.2.2\n"
    assert wanted_servers("nameserver 192.0.2.1\n", host, ()) == ()
    assert wanted_servers("nameserver 8.8.8.8\nnameserver 8.8.4.4\n", host, ()) == ()
    assert wanted_servers("nameserver 192.0.2.9\n", host, ()) == ("192.0.2.9",)
    assert wanted_servers("nameserver 127.0.0.11\n", host, ("192.0.2.8",)) == ("192.0.2.8",)


def on(*networks: NetworkSpec, options: tuple[tuple[str, str], ...] = (), **task: object) -> TaskContext:
    attachments = tuple(NetworkAttachment(network=one.name, driver_options=options) for one in networks)
    context = a_context(task={"networks": attachments, **task})
    return TaskContext(context.assignment, context.spec, context.files, {one.name: one for one in networks})


def names(context: TaskContext) -> list[str]:
    return [one.network for one in engine_side(context).networks]


def test_the_engine_has_the_networks_that_stackd_does_not_make() -> None:
    front, lan = NetworkSpec(name="front"), NetworkSpec(name="lan", driver="macvlan")
    back = NetworkSpec(name="back", internal=True)
    assert names(on(front)) == []
    assert names(on(front, lan)) == ["lan"]
    assert names(on(back)) == ["none"]
    assert names(on(back, front)) == []
    assert names(on(back, ports=(Port(target=80, published=8080),))) == []
    assert names(on(front, options=(("com.docker.network.endpoint.ifname", "lan0"),))) == ["front"]


def test_a_later_manager_says_which_addresses_a_task_has() -> None:
    context = on(NetworkSpec(name="front"))
    member = Member(task_id=context.id, node_id=NodeId("n"), slot=1, v4="10.0.16.5")
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", members=(member,))
    subnets = (Subnet(subnet="10.0.16.0/20", gateway="10.0.16.1"),)
    front = NetworkIntent(id=NetworkId("f1"), name="front", subnets=subnets, services=(web,))
    told = with_addresses(context, NodeNetworks(generation=1, complete=True, networks=(front,)))
    assert told is not None
    assert told.assignment.attachments == (Attachment(network=NetworkId("f1"), v4="10.0.16.5/20"),)
    assert with_addresses(on(NetworkSpec(name="front")), NodeNetworks(generation=1, complete=True, networks=(front,))) is None
    assert with_addresses(context, NodeNetworks(generation=1, complete=True)) is None
