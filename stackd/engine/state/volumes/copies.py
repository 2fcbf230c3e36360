"""Pure rules for the copies of a volume: their identity, what their nodes are told, and which of them a replica may use."""

from __future__ import annotations

import hashlib
import shlex

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.state.nodes.features import LEVEL_8_SPECS
from stackd.engine.state.status import Volume
from stackd.engine.state.values.data_identity import (
    DATA_IDENTITY_LEVEL,
    Candidacy,
    DataIdentity,
    DiskState,
    ExpectedCopy,
    Mismatch,
    find_mismatch,
)
from stackd.engine.state.values.filesystems import is_unmounted
from stackd.engine.state.view import View
from stackd.engine.state.volumes.disposable import is_disposable
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.scratch_folders import accepts_blank_disk
from stackd.engine.state.volumes.task_data import TASK_DATA_LEVEL, describe_data


def tracks_identity(view: View) -> bool:
    """Return True once all managers can store the identity of data."""
    return view.supports(DATA_IDENTITY_LEVEL)


def reports_data(view: View, node_id: NodeId) -> bool:
    """Return True if a node reports the host folders and anonymous volumes of its tasks, and all managers can store that."""
    if not view.supports(TASK_DATA_LEVEL):
        return False
    status = view.node_statuses.get(node_id)
    return status is not None and LEVEL_8_SPECS in status.description.features


def copy_on(view: View, name: str, node_id: NodeId) -> Volume:
    """Return the record of a volume's copy on a node, or a blank one if there is none."""
    return view.volumes.get(f"{name}@{node_id}") or blank_copy(view, name, node_id)


def blank_copy(view: View, name: str, node_id: NodeId) -> Volume:
    status = view.node_statuses.get(node_id)
    return Volume(name=name, node_id=node_id, hostname=status.description.hostname if status is not None else "")


def new_lineage(copy: Volume, at: Instant) -> str:
    """Return the lineage of data that begins in a copy at the time `at`. The node's random ID makes it unique."""
    return hashlib.sha256(f"{copy.key} {at}".encode()).hexdigest()[:16]


def identity_of(copy: Volume) -> DataIdentity:
    """Return a copy's identity. One that has none yet, as during an upgrade, already has the lineage that it will get."""
    return copy.identity or DataIdentity(lineage=new_lineage(copy, copy.since))


def lineage_on_disk(copy: Volume, now: Instant) -> str:
    """Return the lineage of what a copy really holds, which is a new one if the recorded data is gone."""
    if copy.found is None or mismatch_of(copy) is None:
        return identity_of(copy).lineage
    return copy.found.mark.lineage if copy.found.mark is not None else new_lineage(copy, now)


def as_next_generation(view: View, copy: Volume, lineage: str, after: int = 0) -> Volume:
    """Return a copy with a generation above `after` and those of all other copies. Its node replaces its mark."""
    marks = (mark for one in view.copies_of(copy.name) for mark in (identity_of(one), one.found and one.found.mark) if mark)
    generation = 1 + max((after, *(mark.generation for mark in marks)))
    identity = DataIdentity(lineage=lineage, generation=generation)
    target = max((one.target for one in view.copies_of(copy.name)), default="")
    return replace(
        copy,
        identity=identity,
        confirmed=None,
        candidacy=None,
        target=target,
        abandoned_by=None,
        started_empty=False,
        filesystem=None,
    )


def is_stale(copy: Volume) -> bool:
    """Return True if no replica holds a copy or may get it."""
    return not copy.holders and copy.candidacy is None


def is_gone(copy: Volume) -> bool:
    """Return True if a copy's node has reported that it has no data under that name."""
    is_absent = copy.found is not None and copy.found.state is DiskState.ABSENT
    return (is_absent and is_stale(copy)) or mismatch_of(copy) is Mismatch.MISSING


def expectation_of(copy: Volume) -> ExpectedCopy:
    """Return what a copy's node must find on its disk, and the mark that it should write."""
    mark = copy.identity and replace(copy.identity, is_retired=is_stale(copy))
    return ExpectedCopy(name=copy.name, mark=mark, confirmed=copy.confirmed, filesystem=copy.filesystem)


def mismatch_of(copy: Volume) -> Mismatch | None:
    """Return how the last report of a copy's node contradicts the record. A node that has said nothing contradicts nothing."""
    return find_mismatch(expectation_of(copy), copy.found) if copy.found is not None and copy.since else None


def is_disputed(copy: Volume) -> bool:
    """Return True if no task may start on a copy before a user has chosen the data to use."""
    return copy.candidacy is Candidacy.DISPUTED or (bool(copy.holders) and mismatch_of(copy) is not None)


def describe_dispute(copy: Volume) -> str:
    """Return the sentence that says why a copy is disputed."""
    subject = f"{describe_data(copy)} on {copy.hostname or copy.node_id}"
    if not copy.holders:
        return f"{subject} may be newer than the copy that the cluster has recorded"
    if copy.lacks_disk and copy.filesystem and copy.found:
        if is_unmounted(copy.filesystem, copy.found.filesystem):
            return f"{subject} is empty, because no disk is mounted at {copy.filesystem.mount_point}"
        return f"{subject} is empty, and on another filesystem than its data was"
    return f"{subject} {mismatch_of(copy)}"


def find_dispute(view: View, name: str, node_id: NodeId) -> Volume | None:
    """Return the disputed copy that prevents the use of a volume on a node, or None."""
    copies = sorted(view.copies_of(name), key=lambda copy: copy.key)
    return next((copy for copy in copies if is_disputed(copy) and (not copy.holders or copy.node_id == node_id)), None)


def expected_copies(view: View, node_id: NodeId) -> tuple[ExpectedCopy, ...]:
    """Return the copies with data that a node must check and mark. A name template stands for volumes that only the node
    knows, and is left out.
    """
    copies = sorted(view.volumes_on(node_id), key=lambda copy: copy.name) if tracks_identity(view) else ()
    copies = [copy for copy in copies if not is_folder(copy.name) or reports_data(view, node_id)]
    return tuple(
        replace(_expectation_for_node(view, copy), feature_level=view.feature_level)
        for copy in copies
        if copy.since and not copy.removing and "{{" not in copy.name
    )


def _expectation_for_node(view: View, copy: Volume) -> ExpectedCopy:
    if is_disposable(view, copy):
        return expectation_of(accepting_any_disk(copy))
    return replace(
        expectation_of(copy),
        is_disputed=is_disputed(copy) and not _are_users_stopped(view, copy.name),
        accepts_blank_disk=accepts_blank_disk(view, copy),
    )


def accepting_any_disk(copy: Volume) -> Volume:
    """Return a copy's record without its confirmed mark, so that nothing on its node's disk contradicts it."""
    return replace(copy, identity=identity_of(copy), confirmed=None)


def _are_users_stopped(view: View, name: str) -> bool:
    holders = (holder for copy in view.copies_of(name) for holder in copy.holders)
    services = [service for one in holders if (service := view.service_named(one.service))]
    return bool(services) and all(one.stop for one in services)


def unclaimed_copies(view: View, name: str) -> list[Volume]:
    """Return the restored and found copies of a volume that wait for a replica, the latest generation first."""
    copies = (copy for copy in view.copies_of(name) if copy.candidacy in (Candidacy.RESTORED, Candidacy.FOUND))
    return sorted(copies, key=lambda copy: (-identity_of(copy).generation, copy.key))


def replaced_copies(view: View, name: str, node_id: NodeId, lineage: str) -> list[Volume]:
    """Return the copies whose replicas go to a node once it has data of `lineage`: those of the same lineage, or else all."""
    held = sorted((one for one in view.copies_of(name) if one.holders and one.node_id != node_id), key=lambda one: one.key)
    return [copy for copy in held if identity_of(copy).lineage == lineage] or held


def node_argument(view: View, node_id: NodeId) -> str:
    """Return the word that selects a node in a command: its host name, or its ID if another node has that name too."""
    status = view.node_statuses.get(node_id)
    name = status.description.hostname if status is not None else ""
    return name if name and sum(one.description.hostname == name for one in view.node_statuses.values()) == 1 else node_id


def copy_arguments(view: View, copy: Volume) -> str:
    """Return the words that select a copy in a `stackd volume` command: its name and, if others are in use too, its node."""
    others = [one for one in view.copies_of(copy.name) if one.key != copy.key]
    is_unique = copy.hostname and all(one.hostname != copy.hostname for one in others)
    node = f" --node {copy.hostname if is_unique else copy.node_id}"
    return shlex.quote(copy.name) + node * any(one.holders for one in others)
