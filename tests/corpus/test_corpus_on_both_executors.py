"""Runs real-world stack files on both executors, with a stub image that listens on their ports, and compares the results.

Image-specific settings (command, health check, user) and host requirements (devices, node labels) are removed. Each bind mount
is replaced by a volume.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.process.plan.unsupported import check_supported
from stackd.api.control.service import APPLY, REMOVE_STACK, ApplyRequest, NameRequest
from stackd.base.errors import StackdError, TaskFault
from stackd.base.time import MILLISECOND, Duration
from stackd.engine.state.values import NodeDescription
from stackd.spec.resolve.stack import resolve
from stackd.spec.stack import Mount, MountType, Placement, Resources, ServiceSpec, StackSpec, UpdateConfig
from tests.corpus.corpus_support import folders
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import RunningNode, http, running_node
from tests.support.hosts.process_host import a_task
from tests.support.images.archives import busybox_image, docker_archive, entry, layer
from tests.support.stack_files.official_client import load_folder

pytestmark = pytest.mark.needs("root", "docker", "net")

FILES = 20

LISTEN = """
for port in $LISTEN; do httpd -p $port -h /www; done
trap 'exit 0' TERM INT QUIT; while :; do sleep 1000 & wait $!; done
"""


def with_stub_image(service: ServiceSpec) -> ServiceSpec:
    """Return the service adapted to run the stub image."""
    task, container = service.task, service.task.container
    ports = tuple(msgspec.structs.replace(port, published=0) for port in task.ports if port.protocol == "tcp")
    mounts = (
        Mount(type=MountType.VOLUME, target=mount.target) if mount.type is MountType.BIND else mount
        for mount in container.mounts
    )
    container = msgspec.structs.replace(
        container,
        image="listen:1",
        entrypoint=None,
        command=None,
        healthcheck=None,
        user="",
        working_dir="",
        pull_policy="never",
        platform="",
        mounts=tuple(mounts),
        devices=(),
        privileged=False,
        env=(*container.env, f"LISTEN={' '.join(sorted({str(port.target) for port in ports}))}"),
    )
    task = msgspec.structs.replace(
        task,
        container=container,
        ports=ports,
        networks=tuple(one for one in task.networks if one.network != "host"),
        placement=Placement(),
        reservations=Resources(),
        executor="container",
    )
    settings = msgspec.structs.replace(service.settings, update=UpdateConfig(monitor_ns=Duration(MILLISECOND)))
    return msgspec.structs.replace(service, task=task, settings=settings)


def stacks() -> Iterator[StackSpec]:
    """Yield the corpus stacks that have no external dependencies."""
    for folder in folders():
        loaded = load_folder(folder)
        spec = resolve(loaded.document, loaded.around, loaded.sources, loaded.problems).spec
        if spec.services and not spec.externals and not loaded.problems.codes:
            stack = msgspec.structs.replace(spec, name=folder.name, services=tuple(map(with_stub_image, spec.services)))
            if all(runs_on_both_executors(stack, service) for service in stack.services):
                yield stack


def runs_on_both_executors(stack: StackSpec, service: ServiceSpec) -> bool:
    """Return True if the service uses no key that docs/specification/nodes.md lists as requiring Docker Engine."""
    networks = {network.name: network for network in stack.networks}
    node = NodeDescription(hostname="node", os="linux", arch=os.uname().machine)
    task = msgspec.structs.replace(service.task, ports=())  # ports are only assigned on deploy
    try:
        check_supported(dataclasses.replace(a_task("x"), spec=task, networks=networks), node, isolated=True)
    except TaskFault:
        return False
    return True


def outcome(node: RunningNode, stack: StackSpec) -> dict[str, tuple[int, str, list[str]]]:
    """Deploy the stack and return each service's state and the HTTP responses of its ports."""
    with node.client() as client:
        client.call(APPLY, ApplyRequest(stacks=(stack,), files=("stack.yml",)))
        names = {f"{stack.name}_{service.name}" for service in stack.services}
        found = node.until(lambda all: all.keys() >= names and all_settled(all, names), f"{stack.name} has settled")
        answers = {
            name: (found[name].running, found[name].health, [http(port.published) for port in found[name].ports])
            for name in sorted(names)
        }
        client.call(REMOVE_STACK, NameRequest(name=stack.name))
        node.until(lambda all: not names & all.keys(), f"{stack.name} is gone")
    return answers


def all_settled(services: dict[str, object], names: set[str]) -> bool:
    return all(services[name].converged or services[name].failures > 1 for name in names)  # type: ignore[attr-defined]


@pytest.mark.timeout(600)
@pytest.mark.long
def test_corpus_stacks_behave_the_same_on_docker_and_process_executors(tmp_path: Path) -> None:
    archive = tmp_path / "listen.tar"
    config = {"Entrypoint": ["/bin/sh", "-c", LISTEN], "Env": ["PATH=/bin"]}
    archive.write_bytes(busybox_image(layer(entry("www/index.html", b"here")), form=docker_archive, name="listen:1", **config))
    with ExitStack() as running:
        engine = running.enter_context(private_dockerd())
        engine.docker("load", "-i", str(archive))
        with_engine = running.enter_context(running_node("docker", engine))
        without = running.enter_context(running_node("process"))
        assert without.cli("image", "load", archive).code == 0
        ran = 0
        for stack in stacks():
            try:
                expected = outcome(with_engine, stack)
            except StackdError as refused:
                print(f"{stack.name}: {refused}")
                continue
            assert outcome(without, stack) == expected, stack.name
            print(f"{stack.name}: {expected}")
            ran += 1
            if ran == FILES:
                return
    pytest.fail(f"only {ran} files could be run")
