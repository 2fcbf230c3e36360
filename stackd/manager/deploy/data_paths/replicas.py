"""Lists the replicas with data whose mounts or image a deployment changes. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.ids import NodeId
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import kept_copies
from stackd.engine.state.volumes.task_data import copies_of_service
from stackd.manager.deploy.data_paths.layout import Version
from stackd.manager.deploy.orphaned_volumes import repository_of
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.stack import ContainerSpec, ServiceSettings, TaskSpec, WhenLost


class ReplicaChange(NamedTuple):
    """The version that has last run in a slot, and the one that follows it.

    `settings` and `file` are those of the new version.
    """

    old: Version
    new: Version
    slot: int
    node_id: NodeId
    settings: ServiceSettings
    file: str

    @property
    def digest(self) -> str:
        """Identify the new mounts and image of the service. A silent node or registry doesn't change it."""
        container = self.new.spec.container
        return hashlib.sha256(encode_for_digest((self.new.service, container.image, container.mounts))).hexdigest()[:16]


def changed_replicas(view: View, prepared: PreparedStacks, removed: Collection[str] = ()) -> Iterator[ReplicaChange]:
    """Yield the replicas whose paths may lead elsewhere after deploying `prepared` and removing the stacks `removed`."""
    specs = {row.digest: row for row in prepared.specs}
    dropped = _dropped_services(view, prepared, removed)
    for stack in prepared.manifests:
        deployed = view.stacks.get(stack.name)
        if deployed is not None and deployed.preview is not None:
            continue
        for wanted in stack.services:
            row = specs.get(wanted.spec) or view.specs.get(wanted.spec)
            if row is None or wanted.settings.when_lost is WhenLost.EMPTY:
                continue
            new = Version(stack.name, view.full_service_name(stack.name, wanted.name), "", row.spec)
            service = view.service_named(new.service) or _renamed_service(view, dropped, new)
            if service is None:
                continue
            if (service.name, service.settings.mode) == (new.service, wanted.settings.mode):
                if wanted.spec == service.submitted.spec:
                    continue
                new = new._replace(service_id=service.id)
            for slot, node_id, spec in last_runs(view, service):
                kept = tuple(copy.target for copy in kept_copies(view, service, spec, slot))
                old = Version(service.stack, service.name, service.id, spec, kept)
                if _storage_inputs(old) != _storage_inputs(new):
                    yield ReplicaChange(old, new._replace(kept_targets=kept), slot, node_id, wanted.settings, stack.owner.file)


def image_of(spec: TaskSpec) -> ContainerSpec:
    """Return a container with only the fields that select the image of a spec, named as a node pulls it."""
    container = spec.container
    return ContainerSpec(
        image=f"{container.image}@{container.digest}" if container.digest else container.image,
        digest=container.digest,
        local_ids=container.local_ids,
        platform=container.platform,
        pull_policy=container.pull_policy,
    )


def _storage_inputs(version: Version) -> object:
    spec = version.spec
    return version.service_id, spec.lifecycle, spec.container.mounts, image_of(spec)


def _dropped_services(view: View, prepared: PreparedStacks, removed: Collection[str]) -> list[Service]:
    wanted = {view.full_service_name(stack.name, service.name) for stack in prepared.manifests for service in stack.services}
    stacks = (*removed, *(stack.name for stack in prepared.manifests))
    services = (service for stack in stacks for service in view.services_of_stack(stack))
    return [service for service in services if service.name not in wanted and service.one_off is None and not service.removing]


def _renamed_service(view: View, dropped: list[Service], new: Version) -> Service | None:
    """Return the only dropped service that has the image of a new one, and its stack or its short name."""
    short_name = new.service.removeprefix(f"{new.stack}_")
    similar = []
    for service in dropped:
        if service.stack != new.stack and service.name != f"{service.stack}_{short_name}":
            continue
        row = view.specs.get(service.spec)
        if row is not None and repository_of(row.spec) == repository_of(new.spec):
            similar.append(service)
    return similar[0] if len(similar) == 1 else None


def last_runs(view: View, service: Service) -> list[tuple[int, NodeId, TaskSpec]]:
    """Return the slot, node and spec of each replica that has data. A version that has never run says nothing about it."""
    last_specs = {}
    for task in sorted(view.each_task_of_service(service.id), key=lambda task: task.created_at):
        if view.status_of(task.id).running_at and not task.is_canary and task.desired is not TaskState.REMOVE:
            last_specs[task.slot, task.node_id] = task.spec
    runs = {}
    for digest in dict.fromkeys((service.spec, *last_specs.values())):
        for copy in copies_of_service(view, replace(service, spec=digest)):
            for holder in copy.holders:
                key = (holder.slot, copy.node_id)
                if holder.service == service.name and last_specs.get(key, service.spec) == digest:
                    runs[key] = spec_of(view, digest)
    return [(slot, node_id, spec) for (slot, node_id), spec in sorted(runs.items())]
