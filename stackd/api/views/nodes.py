"""Views of nodes and their disks."""

from __future__ import annotations

import msgspec

from stackd.api.views.base import View


class DiskView(View, frozen=True, kw_only=True):
    """The file system that holds the directory `path` on a node. `filling` is set if its space or inodes are running out."""

    path: str
    used_bytes: int
    free_bytes: int
    percent: int
    inodes_percent: int
    filling: bool


class RebootView(View, frozen=True, kw_only=True):
    """A node's latest `stackd node reboot`. Its `stage` is preparing | rebooting | returning | finished | abandoned.

    `availability` and `boot_id` are what the node had before. `short_services` has the running tasks of the services that
    weren't whole then.
    """

    stage: str
    since: str | None
    availability: str
    boot_id: str
    command_digest: str
    short_services: dict[str, int]


class NodeView(View, frozen=True, kw_only=True):
    """A node. `role` is its desired role, and `certificate_role` is its actual role ("" without a certificate).

    `manager_status` is leader | reachable | unreachable, or "" for a worker. `self` marks the manager that handled the call.
    `reserved_...` are the resources reserved by its tasks, and `version` is its stackd version. `unhealthy` means that the
    `state` is disconnected although the agent is connected, because the node can't run tasks. `warnings` describe the features
    that it lacks, such as nftables, and how to fix that. `probed` lists the kinds of traffic whose connectivity to other nodes
    it tests: overlay | encrypted | mesh.
    """

    id: str
    hostname: str
    state: str
    availability: str
    role: str
    manager_status: str
    self_: bool = msgspec.field(name="self")
    executors: tuple[str, ...]
    engine_version: str
    os: str
    arch: str
    cpus: float
    memory_bytes: int
    labels: dict[str, str]
    tasks: int
    message: str
    address: str = ""
    manager_address: str = ""
    certificate_role: str = ""
    certificate_until: str | None = None
    version: str = ""
    reserved_cpus: float = 0.0
    reserved_memory_bytes: int = 0
    disks: tuple[DiskView, ...] = ()
    unhealthy: bool = False
    warnings: tuple[str, ...] = ()
    probed: tuple[str, ...] = ()
    drain_waits_for: tuple[str, ...] = ()
    """The running migrations that keep tasks on the drained node."""
    awaited_members: tuple[str, ...] = ()
    """The missing members for which others stay on it."""
    traffic_address: str = ""
    """The IP address at which other nodes reach its tasks."""
    awaited_mirrors: tuple[str, ...] = ()
    """The mirrors that must catch up before its drain can switch them over."""
    awaited_moves: tuple[str, ...] = ()
    """The services that are leaving the drained node, and for which those that they depend on stay."""
    public_addresses: tuple[str, ...] = ()
    boot_id: str = ""
    """The kernel's boot ID, as the node has last reported it."""
    reboot: RebootView | None = None
    dns_wait: str = ""
    """The step that DNS still needs to follow its availability, or "". It ends by itself."""
    dns_warning: str = ""
    """The reason why DNS may still send visitors to the drained node, or ""."""
