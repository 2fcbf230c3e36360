"""The settings that rule out a canary, because the old and the new task of a replica can't run at the same time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.spec.nodes import shortened
from stackd.spec.stack import Mount, PublishMode, ServiceMode, TaskSpec
from stackd.spec.volumes.docker_socket import is_usual_socket
from stackd.spec.volumes.mount_kinds import HOST_PATHS, NAMED_VOLUMES, MountKind, writes_to


class CanaryConflict(NamedTuple):
    """The reason why a service can't have a canary, and the change that would allow one."""

    reason: str
    remedy: str


def canary_conflicts(spec: TaskSpec, mode: ServiceMode) -> Iterator[CanaryConflict]:
    """Yield the reasons why a task of `spec` must not run beside another task of the same replica."""
    if mode in (ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB):
        yield CanaryConflict("a job has no rolling update", "use mode: replicated")
    for mount in filter(_is_written_by_both, spec.container.mounts):
        reason = f"the old and the new task would both write to the volume at {shortened(mount.target)}"
        yield CanaryConflict(reason, "mount the volume read-only")
    for port in spec.ports:
        if port.mode is PublishMode.HOST:
            yield CanaryConflict(f"port {port.target} is published with mode: host", "use a route or mode: ingress")
    if any(one.network == "host" for one in spec.networks):
        yield CanaryConflict("the old and the new task would listen on the same ports of the host", "use an overlay network")
    if any(one.addresses for one in spec.networks):
        yield CanaryConflict("only one task can have its fixed IP address", "connect by service name")
    if any(one.mac_address for one in spec.networks):
        yield CanaryConflict("only one task can have its fixed MAC address", "remove `mac_address`")
    if spec.network_of:
        yield CanaryConflict("the old and the new task would listen in the same network namespace", "remove `network_mode`")
    if spec.fence:
        yield CanaryConflict("`fence` forbids running a replica's old and new task at the same time", "remove `fence`")


def _is_written_by_both(mount: Mount) -> bool:
    """Return True if tasks can write to a mount that outlives them. Of the sockets, only Docker's is exempt."""
    if writes_to(mount, HOST_PATHS):
        return not is_usual_socket(mount)
    return writes_to(mount, NAMED_VOLUMES | {MountKind.CLUSTER_VOLUME}) and bool(mount.source)
