"""Finds out beforehand what Docker would report only at a container's start: a port, device, program or user that it lacks.

Whatever can't be told for sure passes, because a false alarm would fail a good release (design/releases).
"""

from __future__ import annotations

import asyncio
import errno
import os
import stat
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.base import LocalTasks, TaskContext
from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError
from stackd.agent.executor.docker.engine.engine import Lane
from stackd.agent.executor.docker.engine.records import parse_container
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.monitor.program_check import MISSING, find_program_problem
from stackd.agent.executor.network.listeners import port_in_use_message
from stackd.agent.executor.network.port_checks import find_unusable_port
from stackd.base.errors import TaskFault
from stackd.spec.stack import ContainerSpec

_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

_ADDED_AT_START = ("/dev", "/proc", "/sys", "/sbin/docker-init")
"""Paths that a container has only once it has started."""


async def check_ports(host: DockerHost, context: TaskContext, others: LocalTasks) -> None:
    """Raise TaskFault if a published port is unusable. A takeover from Compose or Swarm frees its ports itself."""
    network = host.ports.engine_network
    if network is None or any(attachment.network in ("host", "none") for attachment in context.spec.networks):
        return
    if host.adoption.applies_to(context) or host.migration.is_redirected(context.assignment.service):
        return
    ports = [replace(port, host_ip=port.host_ip or network.default_ip) for port in context.spec.ports]
    if (unusable := await asyncio.to_thread(find_unusable_port, ports, others)) is None:
        return
    port, number = unusable
    if number == errno.EADDRINUSE:
        raise TaskFault("agent.docker.port_in_use", await asyncio.to_thread(port_in_use_message, port.protocol, port.published))
    reason = os.strerror(number).lower()
    raise TaskFault("agent.docker.port", f"cannot use port {port.published}/{port.protocol} on {port.host_ip}: {reason}")


async def check_devices(host: DockerHost, spec: ContainerSpec) -> None:
    """Raise TaskFault if Docker's host lacks a device. Docker ignores that for a privileged container."""
    for device in spec.devices:
        if spec.privileged or not device.source.startswith("/"):
            continue
        if await asyncio.wrap_future(host.engine.submit(Lane.CREATE, partial(_lacks_path, device.source))):
            raise TaskFault("agent.docker.start", f"cannot add the device {device.source}: this host has no such file")


def _lacks_path(path: str, client: DockerApiClient) -> bool:
    """Ask Docker, because stackd may run in a container and see other devices."""
    return not client.can_mount(Path(path)) and client.can_mount(Path("/dev"))


async def check_program(host: DockerHost, spec: ContainerSpec, container_id: str) -> None:
    """Raise TaskFault if a created container lacks its user or its program."""
    if any(mount.driver or mount.driver_options for mount in spec.mounts):
        return  # Docker would mount the volume to read a file, while the old task may have it exclusively
    if spec.runtime or spec.device_requests:
        return  # they can add programs at the start
    try:
        problem = await asyncio.wrap_future(host.engine.submit(Lane.CREATE, partial(_find_problem, container_id)))
    except DockerApiError:
        return  # the start will tell
    if problem:
        raise TaskFault("agent.docker.start", problem)


def _find_problem(container_id: str, client: DockerApiClient) -> str:
    inspected = client.inspect_container(container_id)
    container = parse_container(inspected)
    if container.started or not container.command:
        return ""
    config = inspected["Config"]
    mounts = [*_ADDED_AT_START, *(mount["Destination"] for mount in inspected.get("Mounts") or ())]
    user, _, group = (config.get("User") or "").partition(":")
    for kind, name, table in (("user", user, "passwd"), ("group", group, "group")):
        if not {"/etc", f"/etc/{table}"} & set(mounts) and _lacks_entry(client, container_id, f"/etc/{table}", name):
            return f"unable to find {kind} {name}: no matching entries in {table} file"
    program = container.command[0]
    search_path = dict(entry.partition("=")[::2] for entry in config.get("Env") or ()).get("PATH", _DEFAULT_PATH)
    mode_of = partial(_mode_of, client, container_id)
    problem = find_program_problem(program, search_path, config.get("WorkingDir") or "/", mounts, mode_of)
    if problem and client.stat_path(container_id, "/") is not None:  # otherwise Docker couldn't look at all
        return f'exec: "{program}": {problem}'
    return ""


def _lacks_entry(client: DockerApiClient, container_id: str, path: str, name: str) -> bool:
    """Return True if a user or group is given by name, and the container's table of them is known to lack it."""
    if not name or name.isdigit() or name == "root":
        return False
    table = client.read_small_file(container_id, path)
    return table is not None and all(line.strip().partition(b":")[0] != name.encode() for line in table.splitlines())


def _mode_of(client: DockerApiClient, container_id: str, path: str) -> int | None:
    """Return the permission bits of a regular file. Docker reports Go's modes, whose high bits mark every other type."""
    found = client.stat_path(container_id, path)
    if found is None:
        return MISSING
    mode = int(found["mode"])
    if mode >> 9:
        return None
    return stat.S_IFREG | mode
