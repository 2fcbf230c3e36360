"""The `docker inspect` JSON that presents a task as a container, on whichever node it runs, and even if it runs without Docker.

It is built from the cluster state, so no request to the node is needed. The labels identify the container's task.
"""

from __future__ import annotations

import hashlib

from stackd.docker_api.fields import ZERO_TIME, format_time, with_stack
from stackd.docker_api.request import DockerApiRequest, find_one
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, has_process
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body, omit_empty
from stackd.spec.stack import ContainerSpec, Mount, MountType, Port, TaskSpec
from stackd.spec.stack.redact import redact_values

_SWARM = "com.docker.swarm"
TASK_LABEL = f"{_SWARM}.task.id"
_SHORT_ID = 12


def container_body(view: View, reference: str, request: DockerApiRequest) -> Body:
    """Return the inspect JSON of the running task with this container ID, name (`web.1.TASK`) or task ID. Raises HttpError."""
    task = view.tasks.get(reference.rpartition(".")[2])
    if task is None or reference not in (task.id, task_name(view, task)):
        running = (one for one in view.tasks.values() if has_process(view.status_of(one.id).state))
        task = find_one(running, reference, "container", lambda one: container_of(view, one), lambda one: task_name(view, one))
    status, row, service = view.status_of(task.id), view.specs.get(task.spec), view.services.get(task.service_id)
    if row is None:
        raise HttpError(404, f"container {reference} not found")
    spec = row.spec if request.sees_values else redact_values(row.spec)
    container, own = spec.container, container_of(view, task)
    program = [*(container.entrypoint or ()), *(container.command or ())]
    return {
        "Id": own,
        "Name": f"/{task_name(view, task)}",
        "Created": format_time(task.created_at),
        "Path": program[0] if program else "",
        "Args": program[1:],
        "State": _state(status),
        "Image": container.image,
        "RestartCount": 0,
        "Platform": "linux",
        "Config": {
            "Hostname": container.hostname or status.hostname or own[:_SHORT_ID],
            "User": container.user,
            "Tty": container.tty,
            "OpenStdin": container.stdin_open and bool(status.container_id),  # a process task's stdin isn't writable
            "Env": list(container.env),
            "Cmd": list(container.command) if container.command is not None else None,
            "Entrypoint": list(container.entrypoint) if container.entrypoint is not None else None,
            "Image": container.image,
            "WorkingDir": container.working_dir,
            "Labels": _labels(view, task, service, container),
            **omit_empty(StopSignal=container.stop_signal),
        },
        "HostConfig": _host_config(spec),
        "Mounts": [_mount(mount) for mount in container.mounts],
        "NetworkSettings": _networks(view, task, (*spec.ports, *status.ports)),
    }


def container_of(view: View, task: Task) -> str:
    """Return the ID of a task's container. A task without Docker gets a made-up one, in Docker's format."""
    return view.status_of(task.id).container_id or hashlib.sha256(task.id.encode()).hexdigest()


def task_name(view: View, task: Task) -> str:
    service = view.services.get(task.service_id)
    return f"{service.name if service else task.service_id}.{task.slot or task.node_id}.{task.id}"


def _state(status: TaskStatus) -> Body:
    runs, began = has_process(status.state), status.state >= TaskState.STARTING
    return {
        "Status": "running" if runs else "exited" if began else "created",
        "Running": runs,
        "Paused": False,
        "Restarting": False,
        "OOMKilled": False,
        "Dead": False,
        "Pid": status.pid if runs else 0,
        "ExitCode": status.exit_code or 0,
        "Error": status.error,
        "StartedAt": format_time(status.at if status.state is TaskState.STARTING else status.running_at),
        "FinishedAt": format_time(status.at) if began and not runs else ZERO_TIME,
    }


def _labels(view: View, task: Task, service: Service | None, container: ContainerSpec) -> dict[str, str]:
    return {
        **with_stack(container.labels, service.stack if service is not None else ""),
        f"{_SWARM}.node.id": task.node_id,
        f"{_SWARM}.service.id": task.service_id,
        f"{_SWARM}.service.name": service.name if service is not None else "",
        f"{_SWARM}.task": "",
        TASK_LABEL: task.id,
        f"{_SWARM}.task.name": task_name(view, task),
    }


def _host_config(spec: TaskSpec) -> Body:
    container, limits = spec.container, spec.limits
    binds = [mount for mount in container.mounts if mount.type is MountType.BIND]
    return {
        "Binds": [f"{mount.source}:{mount.target}{':ro' if mount.read_only else ''}" for mount in binds],
        "Memory": limits.memory_bytes,
        "MemoryReservation": spec.reservations.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": limits.pids or None,
        "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0},  # the cluster replaces the task instead
        "CapAdd": list(container.cap_add) or None,
        "CapDrop": list(container.cap_drop) or None,
        "Privileged": container.privileged,
        "ReadonlyRootfs": container.read_only,
        "Init": container.init,
    }


def _mount(mount: Mount) -> Body:
    named = {"Name": mount.source} if mount.type is MountType.VOLUME and mount.source else {}
    kind = {"Type": str(mount.type), "Source": mount.source, "Destination": mount.target}
    return {**kind, **named, "RW": not mount.read_only, "Propagation": mount.propagation}


def _networks(view: View, task: Task, ports: tuple[Port, ...]) -> Body:
    names = {network.id: network.name for network in view.networks.values()}
    networks: Body = {}
    for one in task.attachments:
        v4, _, v4_length = one.v4.partition("/")
        v6, _, v6_length = one.v6.partition("/")
        networks[names.get(one.network, one.network)] = {
            "NetworkID": one.network,
            "IPAddress": v4,
            "IPPrefixLen": int(v4_length or 0),
            "GlobalIPv6Address": v6,
            "GlobalIPv6PrefixLen": int(v6_length or 0),
        }
    bound: Body = {}
    for port in ports:
        rows = bound.setdefault(f"{port.target}/{port.protocol}", [])
        rows += [{"HostIp": port.host_ip or "0.0.0.0", "HostPort": str(port.published)}] if port.published else []
    return {"Networks": networks, "Ports": {name: rows or None for name, rows in bound.items()}}
