"""Read-only lookup of the host resources and privileges (host access) that deployed services use. Anyone who changes what such
a service runs must be allowed the same access.

Some access is checked only at admission. Nodes don't check it again, so a service that has it keeps running even without the
unrestricted `host` permission.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from stackd.base.ids import BlobDigest, NodeId
from stackd.engine.slots.slots import node_matches
from stackd.engine.state.host_policy import HOST, HostAccess, host_access_of, weakened_protection
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.services.executor_choice import PER_NODE, chosen_executor, has_command
from stackd.engine.state.sources.ownership import is_cluster_credential
from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.view import View
from stackd.spec.stack import CONTAINER, DOCKER, PROCESS, TaskSpec

HOST_INTERFACE_DRIVERS = frozenset({"macvlan", "ipvlan"})
"""Network drivers that put a task directly on one of the host's interfaces."""

_NODE_FILES = HostAccess("can read the files of nodes without Docker", "command")


class GrantedSpec(NamedTuple):
    """One version of a service's task spec, with the allowlist of host paths and privileges that applied when it was
    submitted.
    """

    service: Service
    spec: TaskSpec
    allowed: tuple[str, ...]


def granted_specs(view: View, service: Service, *, previous: bool = False, tasks: bool = False) -> Iterator[GrantedSpec]:
    """Yield a service's current and pending specs, and optionally its rollback target and the specs of its unfinished tasks."""
    allowed = {one.spec: one.allowed for one in (service.previous, *service.outgoing, service.next, service) if one is not None}
    digests = [service.spec, service.submitted.spec]
    if previous and service.previous is not None:
        digests.append(service.previous.spec)
    if tasks:
        digests += (task.spec for task in view.tasks_of_service(service.id) if not is_terminal(view.status_of(task.id).state))
    for digest in dict.fromkeys(digests):
        if (row := view.specs.get(digest)) is not None:
            yield GrantedSpec(service, row.spec, allowed.get(digest, service.allowed))


def redeployable_specs(view: View) -> Iterator[tuple[StackManifest, str, TaskSpec]]:
    """Yield the stack, the full name and the spec of each service in the retained commits of all sources. Any deployer can
    bring such a service back with a sync or a rollback, and it then has the rights of its source.
    """
    for stack in (row.stack for row in view.manifests.values() if row.stack.owner.source in view.sources):
        for one in stack.services:
            if (row := view.specs.get(one.spec)) is not None:
                yield stack, f"{stack.name}_{one.name}", row.spec


def unresolved_spec(spec: TaskSpec) -> TaskSpec:
    """Return a task spec as the user wrote it, without the force-update counter, the choice of Docker socket, and the digests
    and template drivers of its configs and secrets.
    """
    replace, container = msgspec.structs.replace, spec.container
    configs = tuple(replace(ref, digest=BlobDigest(""), template="") for ref in container.configs)
    secrets = tuple(replace(ref, digest=BlobDigest(""), template="") for ref in container.secrets)
    return replace(spec, force=0, docker_socket="", container=replace(container, configs=configs, secrets=secrets))


def held_access(view: View, granted: GrantedSpec, *, with_node_files: bool) -> Iterator[HostAccess]:
    """Yield each host resource or privilege that a task spec uses, such as a bind mount, a device or the host's network.

    With `with_node_files`, also count that a task run without Docker may be able to read all files of its node.
    """
    is_unrestricted = HOST in granted.allowed
    for access in host_access_of(granted.spec):
        # Nodes don't check where the templates of an unrestricted service lead.
        yield access._replace(path="") if is_unrestricted and "{{" in access.path else access
    if is_unrestricted:
        yield from admission_only_access(view, granted.spec)
        if with_node_files and any(
            may_run_on_node_files(view, granted.service, granted.spec, node.id) for node in view.nodes.values()
        ):
            yield _NODE_FILES


def redeployed_access(view: View, name: str, spec: TaskSpec, *, with_node_files: bool) -> Iterator[HostAccess]:
    """Yield what `held_access` would add to a spec's own host access once an unrestricted source has deployed it as the service
    `name`.
    """
    yield from admission_only_access(view, spec)
    if with_node_files:
        service = view.service_named(name)
        executor = spec.executor or (service.default_executor if service is not None else CONTAINER)
        if executor not in (CONTAINER, DOCKER) and any(_may_run_command(view, spec, node.id) for node in view.nodes.values()):
            yield _NODE_FILES


def admission_only_access(view: View, spec: TaskSpec) -> Iterator[HostAccess]:
    """Yield the privileges in a task spec that managers check on submission and nodes don't check again: weakened container
    security settings, the cluster's own credentials, and macvlan or ipvlan networks.
    """
    yield from weakened_protection(spec.container)
    for ref in spec.container.secrets:
        if is_cluster_credential(view, ref.source):
            yield HostAccess(f'mounts the secret "{ref.source}" of the cluster\'s settings', "secrets")
    for attachment in spec.networks:
        network = view.networks.get(attachment.network)
        if network is not None and network.spec.driver in HOST_INTERFACE_DRIVERS:
            yield HostAccess(f'joins the {network.spec.driver} network "{network.name}"', "networks")


def may_run_on_node_files(view: View, service: Service, spec: TaskSpec, node: NodeId) -> bool:
    """Return True if the node could run the task's command directly on the host's file system instead of inside the image."""
    return chosen_executor(service, spec) in (PER_NODE, PROCESS) and _may_run_command(view, spec, node)


def _may_run_command(view: View, spec: TaskSpec, node: NodeId) -> bool:
    """Return True if a spec has a command, and may be placed on a node that has no Docker."""
    return (
        has_command(spec)
        and (status := view.node_statuses.get(node)) is not None
        and PROCESS in status.description.executors
        and node_matches(view, spec, node)
    )
