"""Exchanges the last writers of each copy with its node, and lets the later record win (design/releases). No I/O.

The cluster's state can go back in time, but the data doesn't. So a node keeps `Volume.writers` beside the data, and reports
them. A restored cluster thereby learns of a version that it has never heard of, and adds it to `data_writers`.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import later_images
from stackd.engine.slots.volumes.data_writers import WRITERS_KEPT, writers_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.model.data_writers import DataWriters, OpenedCopy, Program, Writer
from stackd.engine.state.status import Volume
from stackd.engine.state.values.data_identity import ImageBuild, LastWriters
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.restore_history import data_history
from stackd.engine.state.volumes.service_data import Data, ServiceData

SERVICES_LISTED = 16
"""Number of services whose last image is kept beside one copy. Those that were deployed last are preferred."""


def record_last_writers(draft: Draft) -> None:
    """Renew the last writers of the copies whose `DataWriters` this step has changed."""
    keys: set[str] = set()
    for name in draft.changed(DataWriters):
        for record in filter(None, (draft.former(DataWriters, name), draft.data_writers.get(name))):
            keys.update(copy.key for copy in _copies_of_record(draft, record))
    for copy in filter(None, map(draft.volumes.get, sorted(keys))):
        if copy.node_id in data_history(draft).awaited:
            continue  # a new time would outrank what the node has yet to report
        images = _last_images(draft, copy)
        known = copy.writers or LastWriters(at=Instant(0))
        if images != known.images:
            draft.put(replace(copy, writers=LastWriters(at=Instant(max(draft.now, known.at + 1)), images=images)))


def learn_last_writers(draft: Draft, copy: Volume) -> None:
    """Take over the last writers that a node has reported, if they are later than the cluster's."""
    reported = copy.found.writers if copy.found is not None else None
    if reported is None or not reported.follows(copy.writers):
        return
    draft.put(replace(copy, writers=reported))
    for name, image in reported.images:
        service = draft.service_named(name)
        if service is not None and not service.iteration:
            _add_unknown_writer(draft, service, copy, image, reported.at)


def _add_unknown_writer(draft: Draft, service: Service, copy: Volume, image: ImageBuild, at: Instant) -> None:
    """Put a version into a service's record behind those that had started by the time `at`, unless it is the last of them."""
    spec = spec_of(draft, service.spec)
    record = writers_of(draft, service)
    writers = list(record.writers)
    index = sum(min((opened.at for opened in writer.copies), default=0) <= at for writer in writers)
    if not index:
        return  # the service was deployed on this data afterwards
    before = writers[index - 1]
    known = _image_of(draft, record, before)
    if known is not None and known.is_same(image):
        return
    reached = _data_of(draft, copy)
    own = (opened for writer in writers for opened in writer.copies if reached.overlaps([Data.named(draft, opened.name)]))
    copies = {OpenedCopy(name=opened.name, node_id=copy.node_id, slot=opened.slot, at=at) for opened in own}
    if not copies:
        return
    version = draft.next_version
    writers[index - 1] = replace(before, replaced=before.replaced or version, image=known)
    listed = tuple(sorted(copies, key=lambda opened: (opened.name, opened.slot)))
    unknown = Writer(program=Program(digest=""), submitted=version, replaced=version, copies=listed, image=image)
    present = ImageBuild.of(spec.container)
    if known is not None and known.is_same(present):  # otherwise somebody has asked for another image since the restore
        unknown = replace(unknown, overtakes=present)
    writers.insert(index, unknown)
    draft.put(replace(record, writers=tuple(writers[-WRITERS_KEPT:])))
    if unknown.overtakes is None:
        return
    if not later_images(draft, service, spec):
        withdraw_objection(draft, service)
        return
    message = f"{image.name} has written to {copy.name} on {copy.hostname}, so {present.name} doesn't start unasked"
    draft.event("volume.later_writer", service.name, message, stack=service.stack)


def withdraw_objection(draft: Draft, service: Service) -> None:
    """Let a service's present image start on data that a node has found to be later."""
    record = writers_of(draft, service)
    draft.put(replace(record, writers=tuple(replace(writer, overtakes=None) for writer in record.writers)))


def _copies_of_record(view: View, record: DataWriters) -> list[Volume]:
    """Return the copies on nodes that a service's versions may have reached."""
    opened = {(copy.name, copy.node_id) for writer in record.writers for copy in writer.copies if copy.node_id}
    found: list[Volume] = []
    for name, node_id in opened:
        if not is_folder(name):
            found += filter(None, [view.volumes.get(f"{name}@{node_id}")])
            continue
        folder = Data.named(view, name)
        for copy in view.volumes_on(node_id):
            is_held = any(holder.service == record.service for holder in copy.holders)  # it may be a volume with a `device`
            if is_held or (is_folder(copy.name) and folder.overlaps(Data.named(view, copy.name))):
                found.append(copy)
    return found


def _data_of(view: View, copy: Volume) -> ServiceData:
    """Return a copy's files under its own name, and under the names by which its holders reach them."""
    found = [Data.named(view, copy.name)]
    for service in filter(None, map(view.service_named, {holder.service for holder in copy.holders})):
        mounted = ServiceData.of(view, service, spec_of(view, service.spec))
        found += mounted.where(lambda data: data.name_on_node == copy.name)
    return ServiceData(found)


def _last_images(view: View, copy: Volume) -> tuple[tuple[str, ImageBuild], ...]:
    """Return the image that has last run on a copy for each service. That of a removed service is its successor's."""
    data = _data_of(view, copy)
    records = {record.service: record for name in data.names for record in view.writers_of_data(name)}
    last = []
    for record in records.values():
        writers = [writer for writer in record.writers if _has_run_on(view, writer, data, copy.node_id)]
        if writers and (image := _image_of(view, record, writers[-1])):
            last.append((record.service, writers[-1], image))
    last.sort(key=lambda entry: (entry[1].submitted, entry[0]))
    images = []
    for name, writer, image in last[-SERVICES_LISTED:]:
        _, newest, newest_image = last[-1]
        has_successor = view.service_named(name) is None and 0 < writer.replaced <= newest.submitted
        images.append((name, newest_image if has_successor else image))
    return tuple(sorted(images, key=lambda entry: entry[0]))


def _has_run_on(view: View, writer: Writer, data: ServiceData, node_id: NodeId) -> bool:
    if writer.is_completed_job:
        return False
    confirmed = (copy for copy in writer.copies if copy.node_id == node_id and not copy.unconfirmed)
    return data.overlaps(Data.named(view, copy.name) for copy in confirmed)


def _image_of(view: View, record: DataWriters, writer: Writer) -> ImageBuild | None:
    """Return a version's image. Stackd 1.6 has recorded none, but that of the present version is known."""
    service = view.service_named(record.service)
    if writer.image is None and not writer.replaced and service is not None:
        return ImageBuild.of(spec_of(view, service.spec).container)
    return writer.image
