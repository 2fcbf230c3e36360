"""Gives a replica with data of its own the same host name in all its tasks (design/volumes). No I/O.

Programs such as RabbitMQ keep their data in a folder with the host's name. A new replica's name is derived from its service and
slot. One that has run under another, such as its container's ID, keeps that. The name is no part of the spec.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from stackd.base.ids import NodeId
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.hostnames import ReplicaHostname, hostname_key
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.spec.stack import UpdateOrder
from stackd.spec.stack.hostnames import has_generated_hostname, may_call_docker
from stackd.spec.volumes.mount_kinds import MountKind

_SHORT_ID = 12
"""Length of the ID that names a container's host by default."""

_READABLE_LENGTH = 32
"""Maximum length of the part of a name that shows its service. The rest of 63 is left for a `domainname`."""


def derived_hostname(service: str, key: SlotKey) -> str:
    """Return a DNS label such as `shop-broker-1-5d0c9be2`. The digest tells `a_b-c` from `a-b_c`, and from written names."""
    slot, node_id = key
    digest = hashlib.sha256(hostname_key(service, slot, node_id).encode()).hexdigest()[:8]
    readable = re.sub("[^a-z0-9]+", "-", service.lower())[:_READABLE_LENGTH].strip("-")
    return "-".join(filter(None, (readable, str(slot or ""), digest)))


def lasting_hostname(view: View, service: Service, task: Task) -> str:
    """Return the host name that a task is to have, or "" to leave it to its spec and its node."""
    if not view.supports(ReplicaHostname.needs_level) or not _has_lasting_name(view, service, task):
        return ""
    return _hostname_of(view, service, slot_key(task))


def _has_lasting_name(view: View, service: Service, task: Task) -> bool:
    row = view.specs.get(task.spec)
    if row is None or task.is_canary or service.iteration or service.one_off is not None:
        return False
    spec = row.spec
    if not (spec.container.mounts or view.anonymous_volumes(service.name)):
        return False  # this spares most services all further work
    if not has_generated_hostname(spec) or may_call_docker(spec):
        return False
    exclusive = ServiceData.of(view, service, spec, task.slot).exclusive
    if service.settings.update.order is UpdateOrder.START_FIRST:
        # Two tasks use such a host folder or file server at once, and may tell their files apart by host name.
        return any(data.kind in (MountKind.LOCAL_VOLUME, MountKind.ANONYMOUS_VOLUME) for data in exclusive)
    return bool(exclusive)


def _hostname_of(view: View, service: Service, key: SlotKey) -> str:
    known = _known_hostname(view, service, key)
    return known.hostname if known is not None else derived_hostname(service.name, key)


def _known_hostname(view: View, service: Service, key: SlotKey) -> ReplicaHostname | None:
    """Return the name under which a replica has last used its data, or None if it has never run."""
    slot, node_id = key
    saved = view.hostnames.get(hostname_key(service.name, slot, node_id))
    tasks = [task for task in view.tasks_in_slots(service.id, {key}) if _has_named_itself(view, task)]
    tasks.sort(key=lambda task: (task.version, task.id), reverse=True)
    if saved is not None:  # the name of a container that was taken over can be older than a restore
        tasks = [task for task in tasks if task.version >= saved.version and not view.status_of(task.id).container_from]
    last = next((task for task in tasks if _has_lasting_name(view, service, task)), None)
    if last is None and saved is None and tasks:
        last = tasks[0]  # its data may be copied into the replica's first volume
    if last is None:
        return saved
    hostname = _real_hostname(view, last)
    if saved is not None and saved.hostname == hostname:
        return saved
    return ReplicaHostname(service=service.name, slot=slot, node_id=node_id, hostname=hostname, version=last.version)


def _has_named_itself(view: View, task: Task) -> bool:
    """Return True if a task has run with a host name that its spec doesn't determine."""
    row = view.specs.get(task.spec)
    return row is not None and has_generated_hostname(row.spec) and not task.is_canary and has_run(view.status_of(task.id))


def _real_hostname(view: View, task: Task) -> str:
    """Return a task's host name. A node that reports none has left it to the executor."""
    status = view.status_of(task.id)
    return status.hostname or (status.container_id or task.id)[:_SHORT_ID]


def borrowed_hostname(view: View, task: Task) -> str:
    """Return the host name of a task that isn't named after its own ID or its container's, or else ""."""
    status = view.status_of(task.id)
    return "" if status.hostname in (task.id[:_SHORT_ID], status.container_id[:_SHORT_ID]) else status.hostname


def record_hostnames(draft: Draft) -> None:
    """Save the names of the replicas whose tasks this step has changed. A task changes before it is deleted."""
    for task in filter(None, map(draft.tasks.get, sorted(draft.changed_tasks()))):
        service = draft.services.get(task.service_id)
        if service is None or not _has_lasting_name(draft, service, task):
            continue
        if (known := _known_hostname(draft, service, slot_key(task))) is not None:
            draft.put(known)


def trim_hostnames(draft: Draft) -> None:
    """Delete the names of replicas that are gone, and have left no data."""
    for record in list(draft.hostnames.values()):
        has_service = draft.service_named(record.service) is not None
        has_data = record.service in draft.data_writers or bool(record.restored and draft.copies_of(record.restored))
        has_lost_node = bool(record.node_id) and record.node_id not in draft.nodes
        if has_lost_node or not (has_service or has_data):
            draft.delete(ReplicaHostname, record.key)


def hostnames_of_data(view: View, copy: Volume) -> list[tuple[Holder, str]]:
    """Return the lasting host names of the replicas that use a copy, or that have left it when their service was removed."""
    names = []
    for holder in copy.holders:
        key = _key_of(holder, copy.node_id)
        service = view.service_named(holder.service)
        saved = view.hostnames.get(hostname_key(holder.service, *key))
        tasks = view.tasks_in_slots(service.id, {key}) if service is not None else ()
        if service is not None and any(_has_lasting_name(view, service, task) for task in tasks):
            names.append((holder, _hostname_of(view, service, key)))
        elif saved is not None:
            names.append((holder, saved.hostname))
    return names


def restore_hostnames(draft: Draft, copy: Volume, hostnames: Iterable[tuple[Holder, str]]) -> set[Holder]:
    """Give replicas the names that they had when a restored copy was backed up. Return those whose name has changed."""
    if not draft.supports(ReplicaHostname.needs_level):
        return set()
    present = dict(hostnames_of_data(draft, copy))
    changed = set()
    for holder, hostname in hostnames:
        if copy.holders and holder not in copy.holders:
            continue  # that replica has other data
        if present.get(holder) == hostname:
            continue
        slot, node_id = _key_of(holder, copy.node_id)
        record = ReplicaHostname(
            service=holder.service,
            slot=slot,
            node_id=node_id,
            hostname=hostname,
            version=draft.next_version,
            restored=copy.name,
        )
        draft.put(record)
        if holder in present:
            changed.add(holder)
    return changed


def predates_restored_name(view: View, service: Service, key: SlotKey, task_version: int) -> bool:
    """Return True if a restore has changed a replica's name since a task was created. A container can't change its own."""
    saved = view.hostnames.get(hostname_key(service.name, *key))
    return saved is not None and bool(saved.restored) and task_version < saved.version


def _key_of(holder: Holder, node_id: NodeId) -> SlotKey:
    return (holder.slot, NodeId("")) if holder.slot else (0, node_id)
