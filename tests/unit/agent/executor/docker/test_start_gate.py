"""The start gate, the container's /etc files, and the split of networks between stackd and Docker."""

from __future__ import annotations

import asyncio
import os
import select
import subprocess
import threading
from pathlib import Path

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.agent.executor.docker.network.attachments import spec_for_docker
from stackd.agent.executor.docker.network.etc_files import rewrite_hosts, upstream_servers
from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.agent.executor.docker.start_gate import abort_gate, create_gate, exec_error_message, open_gate, with_start_gate
from stackd.base.errors import TaskFault
from stackd.engine.state.model import AttachedContainer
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
def test_entrypoint_wrapper_is_put_before_the_entrypoint_and_command_that_docker_would_run(
    given: dict[str, list[str]], image: dict[str, object], expected: tuple[list[str], list[str]]
) -> None:
    body = with_start_gate(given, image)
    assert (body["Entrypoint"], body["Cmd"]) == expected


def test_entrypoint_wrapper_is_not_added_to_a_container_without_a_command() -> None:
    assert with_start_gate({}, {}) == {}


@pytest.mark.parametrize("reason", [0, 2])
def test_releasing_the_entrypoint_wrapper_runs_the_program_and_returns_its_exec_errno(tmp_path: Path, reason: int) -> None:
    create_gate(tmp_path)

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
    assert open_gate(tmp_path, lambda: True, lambda: begun.append(1)) == reason
    assert begun == [1]
    thread.join()


def test_releasing_the_entrypoint_wrapper_returns_at_once_if_the_container_has_exited(tmp_path: Path) -> None:
    create_gate(tmp_path)
    assert open_gate(tmp_path, lambda: False) == 0
    abort_gate(tmp_path)


def test_removing_a_task_ends_a_container_that_still_waits_to_run_its_program(tmp_path: Path) -> None:
    networks, task = ContainerNetworks(tmp_path), a_context()
    (mount,) = networks.create_start_gate(task)
    gate = os.open(Path(mount.source) / "open", os.O_RDONLY | os.O_NONBLOCK)
    container = select.poll()
    container.register(gate, select.POLLIN)
    assert container.poll(0) == []
    asyncio.run(networks.leave(task.id))
    assert container.poll(0) == [(gate, select.POLLHUP)]
    os.close(gate)


@pytest.mark.parametrize("resolver_file", ["", "/missing/resolv.conf"])
def test_container_that_has_exited_before_dockerd_noticed_is_no_failure(tmp_path: Path, resolver_file: str) -> None:
    with subprocess.Popen(["true"]) as exited:
        pass
    assert attach(tmp_path, exited.pid, resolver_file) is None


def test_running_container_that_cannot_be_connected_is_a_failure(tmp_path: Path) -> None:
    with pytest.raises(TaskFault, match="No such file"):
        attach(tmp_path, os.getpid(), "/missing/resolv.conf")


def attach(folder: Path, pid: int, resolver_file: str):
    """Attach a container that dockerd calls running, and return its record."""
    networks = ContainerNetworks(folder)
    container = ContainerInfo("c1", "", "", "running", pid, 0, False, "", 0, "", "", "", resolver_file=resolver_file)
    asyncio.run(networks.attach(AttachedContainer(id="c1", name="job", node_id="n1", created_at=0), container))
    return networks.record_of("c1")


def test_entrypoint_wrapper_reports_exec_errors_in_dockers_wording() -> None:
    assert exec_error_message(2, ["serve"]) == 'exec: "serve": executable file not found in $PATH'
    assert exec_error_message(13, ["/serve"]) == 'exec: "/serve": permission denied'


DOCKERS = "127.0.0.1\tlocalhost\n10.1.1.1\tdb\n172.17.0.5\tc0ffee\n"


def test_container_hosts_file_maps_its_hostname_to_its_overlay_address() -> None:
    expected = "127.0.0.1\tlocalhost\n10.1.1.1\tdb\n10.0.16.5\tc0ffee\n"
    assert rewrite_hosts(DOCKERS, "c0ffee", "172.17.0.5", "10.0.16.5") == expected
    assert rewrite_hosts("127.0.0.1\tlocalhost\n10.1.1.1\tdb\n", "c0ffee", "", "10.0.16.5") == expected


def test_upstream_dns_servers_come_from_the_service_or_dockerd_before_the_host() -> None:
    host = "nameserver 192.0.2.1\nnameserver 192.0.2.2\n"
    assert upstream_servers("nameserver 192.0.2.1\n", host, ()) == ()
    assert upstream_servers("nameserver 8.8.8.8\nnameserver 8.8.4.4\n", host, ()) == ()
    assert upstream_servers("nameserver 192.0.2.9\n", host, ()) == ("192.0.2.9",)
    assert upstream_servers("nameserver 127.0.0.11\n", host, ("192.0.2.8",)) == ("192.0.2.8",)


def on(*networks: NetworkSpec, options: tuple[tuple[str, str], ...] = (), **task: object) -> TaskContext:
    attachments = tuple(NetworkAttachment(network=one.name, driver_options=options) for one in networks)
    context = a_context(task={"networks": attachments, **task})
    return TaskContext(context.assignment, context.spec, context.files, {one.name: one for one in networks})


def names(context: TaskContext) -> list[str]:
    return [one.network for one in spec_for_docker(context).networks]


def test_docker_gets_only_the_networks_that_stackd_does_not_implement() -> None:
    front, lan = NetworkSpec(name="front"), NetworkSpec(name="lan", driver="macvlan")
    back = NetworkSpec(name="back", internal=True)
    assert names(on(front)) == []
    assert names(on(front, lan)) == ["lan"]
    assert names(on(back)) == ["none"]
    assert names(on(back, front)) == []
    assert names(on(back, ports=(Port(target=80, published=8080),))) == []
    assert names(on(front, options=(("com.docker.network.endpoint.ifname", "lan0"),))) == ["front"]
