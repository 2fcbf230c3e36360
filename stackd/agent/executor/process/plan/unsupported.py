"""Checks for settings that the process executor does not support. They run before any setup, so no setting is silently
ignored.
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.base.errors import TaskFault
from stackd.engine.state.model import OVERLAY
from stackd.engine.state.values import NodeDescription
from stackd.spec.plain.key import Need
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.stack import CONTAINER, ContainerSpec, LogDriver, Mount, MountType, NetworkSpec, TaskSpec

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}
"""Image platform architecture for each `uname -m` value."""

_NO_PULL_POLICIES = ("", "missing", "if_not_present", "never")
"""Pull policies that are accepted for a task without an image."""

_LOG_DRIVERS = ("", "json-file", "local", "none")
_LOG_OPTIONS = ("max-size", "max-file")

_BRIDGE_DRIVERS = ("", "overlay", "bridge")


def check_supported(context: TaskContext, node: NodeDescription, *, isolated: bool, has_assigned_port: bool = False) -> None:
    """Raise TaskFault if the task uses a setting that can't be provided without Docker on this host.

    `has_assigned_port` means that the task has no network namespace and listens on a host port assigned to it.
    """
    spec = context.spec
    container = spec.container
    for subject, hint in keys_that_need(spec, Need.DOCKER):
        raise TaskFault("agent.process.unsupported", f"{subject} requires the Docker executor", hint=hint)
    for subject, hint in keys_that_need(spec, Need.WINDOWS):
        raise TaskFault("agent.process.unsupported", f"{subject} is only supported on Windows", hint=hint)
    for message in _unsupported(container, node, runs_image(spec)):
        raise TaskFault("agent.process.unsupported", message)
    for mount in container.mounts:
        _check_mount(mount)
    _check_log(spec.log)
    _check_networks(context, is_connected=bool(context.assignment.attachments) and CLUSTER_NETWORKS_FEATURE in node.features)
    if any(port.published == 0 for port in spec.ports):
        text = "no host port was assigned to a published port"
        raise TaskFault("agent.process.port_unset", text, hint="write PUBLISHED:TARGET, such as 8080:80")
    if not isolated:
        _check_unprivileged(spec)
    if not has_assigned_port and (host_network(spec) or not isolated):
        _check_ports(spec)


def keys_that_need(spec: TaskSpec, *needs: Need) -> Iterator[tuple[str, str | None]]:
    """Yield the subject and the hint of a refusal, for each plain key whose value in the task needs one of `needs`."""
    for key in PLAIN_KEYS:
        support, value = key.process, key.value_in(spec)
        if support.needs in needs and key.kind.is_set(value) and support.when(value):
            yield support.subject.format(name=key.name, value=value), support.hint


def with_assigned_executor(context: TaskContext) -> TaskContext:
    """Return the task with `executor: container` in its spec if the manager has decided that it runs its image."""
    if not context.assignment.runs_image:
        return context
    return replace(context, spec=msgspec.structs.replace(context.spec, executor=CONTAINER))


def runs_image(spec: TaskSpec) -> bool:
    """Return True if a task run without Docker uses its image as its root filesystem, and False if it runs on the host's
    filesystem.
    """
    return spec.executor == CONTAINER


def check_command(spec: TaskSpec) -> None:
    """Raise TaskFault if neither the service nor its image specifies a command."""
    container = spec.container
    if container.entrypoint or container.command:
        return
    if runs_image(spec):
        text = f"neither the service nor {container.image} specifies a command"
        raise TaskFault("agent.process.no_command", text, hint="give the service a `command`")
    raise TaskFault(
        "agent.process.no_command",
        "the service runs on the node's filesystem without an image, but has no command",
        hint="set `command`, or set `executor: container` under `x-stackd` to run the service's image",
    )


def host_network(spec: TaskSpec) -> bool:
    """Return True if the task uses the host's network namespace."""
    return any(attachment.network == "host" for attachment in spec.networks)


def _unsupported(container: ContainerSpec, node: NodeDescription, has_image: bool) -> Iterator[str]:
    """Yield an error message for each unsupported setting, such as those that need an OCI runtime, Windows or an image."""
    for name in container.host_namespaces:
        if name != "userns":  # tasks run in the host's user namespace anyway
            yield f"sharing the host's {name} namespace requires the Docker executor"
    if container.device_requests:
        yield "gpus and CDI devices require the Docker executor; without it, list the device files under devices"
    if container.blkio_config:
        yield "blkio_config requires the Docker executor"
    if container.credentials is not None:
        yield "credential specs are only supported on Windows"
    if container.pull_policy not in _NO_PULL_POLICIES and not has_image:
        yield f"pull_policy {container.pull_policy} does not apply: the service runs on the node's filesystem without an image"
    if container.platform and not _runs_on(container.platform, node):
        yield (
            f"platform {container.platform} is not supported: this node is {node.os}/{_ARCHITECTURES.get(node.arch, node.arch)}"
        )
    for device in container.devices:
        if set(device.permissions) != set("rwm"):
            yield f"cannot restrict access to device {device.target}: permissions must be rwm"


def _runs_on(platform: str, node: NodeDescription) -> bool:
    """Return True if the platform `os/arch[/variant]` matches this node. The variant is ignored."""
    system, _, rest = platform.partition("/")
    architecture = rest.partition("/")[0]
    return system == node.os and architecture in ("", node.arch, _ARCHITECTURES.get(node.arch))


def _check_mount(mount: Mount) -> None:
    where = f"the {mount.type} mount at {mount.target}"
    if mount.type in (MountType.NPIPE, MountType.CLUSTER, MountType.IMAGE):
        raise TaskFault(
            "agent.process.unsupported",
            f"{where} is not supported: the process executor supports only bind mounts, local volumes and tmpfs",
        )
    if mount.type is MountType.VOLUME and (mount.driver not in ("", "local") or mount.driver_options):
        raise TaskFault(
            "agent.process.volume_driver",
            f"volume {mount.source}: the process executor supports only the local driver, without driver options",
        )
    if mount.subpath and mount.type is not MountType.VOLUME:
        raise TaskFault("agent.process.unsupported", f"{where} can't have a subpath")
    if mount.type is not MountType.BIND:
        return
    if not mount.create_host_path and not os.path.exists(mount.source):
        raise TaskFault("agent.process.bind_source", f"bind source path does not exist: {mount.source}")
    kind = mount.propagation.removeprefix("r")
    if kind in ("shared", "slave") and not _supports_propagation(mount.source, kind):
        text = f"bind source {mount.source} is not on a {kind} mount of the host, so nothing would be propagated"
        raise TaskFault(
            "agent.process.propagation", text, hint="run `mount --make-rshared` on the host, or remove the propagation option"
        )


def _supports_propagation(source: str, kind: str) -> bool:
    """Return True if the host mount that contains `source` supports the propagation: shared needs shared, slave needs shared or
    slave.
    """
    real = Path(os.path.realpath(source))
    best, peers = "", ""
    for mount in mounts():
        if real.is_relative_to(mount.path) and len(mount.path) >= len(best):
            best, peers = mount.path, mount.peers
    return "shared:" in peers or (kind == "slave" and "master:" in peers)


def _check_log(log: LogDriver | None) -> None:
    if log is None:
        return
    if log.name not in _LOG_DRIVERS:
        raise TaskFault("agent.process.log_driver", f"the process executor does not support log driver {log.name}")
    unknown = sorted(key for key, _ in log.options if key not in _LOG_OPTIONS)
    if unknown:
        raise TaskFault("agent.process.log_driver", f"the process executor does not support log option {unknown[0]}")


def _check_networks(context: TaskContext, *, is_connected: bool) -> None:
    """Raise TaskFault for network settings that are unsupported without Docker. Unless the managers assign the task's overlay
    addresses (`is_connected`), all networks share one IPv4 bridge.
    """
    for attachment in context.spec.networks:
        spec = context.networks.get(attachment.network)
        is_real = is_connected and spec is not None and spec.driver == OVERLAY
        settings = [
            *(["a fixed address"] if attachment.addresses and not is_real else []),
            *(["driver_opts"] if attachment.driver_options else []),
            *(_unsupported_network_settings(spec) if spec is not None and not is_real else []),
        ]
        if settings:
            text = f"network {attachment.network}: the process executor does not support {settings[0]}"
            raise TaskFault("agent.process.network", text, hint="use the Docker executor, or remove the setting")


def _unsupported_network_settings(spec: NetworkSpec) -> list[str]:
    return [
        *([f"driver {spec.driver}"] if spec.driver not in _BRIDGE_DRIVERS else []),
        *(["IPv6"] if spec.ipv6 else []),
        *(["custom subnets"] if spec.pools or spec.ipam_driver not in ("", "default") else []),
    ]


def _check_unprivileged(spec: TaskSpec) -> None:
    """Reject settings that need root. Without root, a task shares the host's filesystem and network and cannot change
    either.
    """
    container = spec.container
    needs = [
        *([f"running {container.image}"] if runs_image(spec) else []),
        *(f"the config {ref.source} at {ref.target}" for ref in container.configs),
        *(f"the secret {ref.source} at {ref.target}" for ref in container.secrets),
        *(f"the {mount.type} mount at {mount.target}" for mount in container.mounts),
        *([f"user {container.user}"] if container.user and not _is_self(container.user) else []),
        *(subject for subject, _ in keys_that_need(spec, Need.NAMESPACES, Need.ROOT)),
        *(f"network {one.network}" for one in spec.networks if one.network == "none"),
        *(key for key, value in _root_only(container).items() if value),
    ]
    if needs:
        raise TaskFault(
            "agent.process.needs_root",
            f"{needs[0]} needs root: an unprivileged process task has no root filesystem or namespaces of its own",
            hint="run stackd as root (in a container: with CAP_SYS_ADMIN and CAP_NET_ADMIN), or use the Docker executor",
        )


def _root_only(container: ContainerSpec) -> dict[str, object]:
    """Return the values of the settings that need namespaces or privileges, by stack file key."""
    return {
        "cap_add": container.cap_add,
        "cap_drop": container.cap_drop,
        "devices": container.devices,
        "extra_hosts": container.hosts,
    }


def _check_ports(spec: TaskSpec) -> None:
    """Reject port mappings for a task in the host's network, where the published and target ports must be equal."""
    for port in spec.ports:
        if port.published != port.target:
            raise TaskFault(
                "agent.process.port_map",
                f"cannot map port {port.published}:{port.target} in the host's network: the published and target ports "
                "must be equal",
                hint=f"publish {port.target}:{port.target}, or give the task a network (without root: "
                "let the program listen on the port {{.Task.Port}})",
            )


def _is_self(user: str) -> bool:
    me = pwd.getpwuid(os.geteuid())
    return user in (me.pw_name, str(me.pw_uid), f"{me.pw_uid}:{me.pw_gid}")
