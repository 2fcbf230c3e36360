"""Pure functions that find the data which a deployment would leave behind, as a renamed stack, service or volume does.

A volume's name comes from its stack and its key in the file, so after a rename the service starts on a new, empty volume.
Nothing records that a rename was meant. The new volume is recognized by what its service has in common with the old one
(design/volumes).
"""

from __future__ import annotations

import re
import shlex
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.api.views import WarningView
from stackd.base.ids import ManifestDigest
from stackd.base.waiting import CONTESTED, ORPHANED
from stackd.engine.admit.inputs import Rejected
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import returning_service
from stackd.engine.state.model import Service, SpecRow
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.history import release_histories
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes, writable_folders
from stackd.engine.state.volumes.service_data import Data, ServiceData
from stackd.engine.state.volumes.slot_volumes import is_slot_of, kept_copies
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.hazards import Hazard
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import TaskSpec

RECENT_REVISIONS = 10
"""Number of a git source's latest revisions that are searched for a removed volume, to detect a rename that spans two
commits.
"""

_STRONG = 2
"""Score for an equal mount path or image when comparing two volume mounts to detect a rename. Each equal name adds 1."""

_SERVICE_NAME = re.compile(r"\{\{\s*\.Service\.Name\s*\}\}")


class VolumeUse(NamedTuple):
    """The mount of a persistent volume by a service.

    `volume` is the volume's name with the service's name filled in, and `template` is the name as written, by which the cluster
    records it. `repository` is the service's image without tag or digest.
    """

    volume: str
    template: str
    target: str
    stack: str
    service: str
    repository: str
    file: str = ""


class OrphanedVolume(NamedTuple):
    """A volume or folder whose data a service would no longer find, and the empty one that takes its place, if any.

    `remedy` has the steps that keep the data, or is "".
    """

    old: VolumeUse
    replacement: VolumeUse | None
    description: str
    remedy: str = ""
    change: str = ""
    """For a finding of `data_paths`, the digest of the change that causes it."""
    is_in_use: bool = True
    """False if a recent revision has already stopped mounting it."""


def orphaned_volumes(view: View, prepared: PreparedStacks, removed: Collection[str] = ()) -> list[OrphanedVolume]:
    """Return the volumes with data that no service would mount after deploying `prepared` and removing the stacks `removed`.

    A volume that lost its last user in a recent revision is included only if an empty one now takes its place.
    """
    if not removed and not changes_volumes(view, prepared):
        return []
    affected = {*removed, *(stack.name for stack in prepared.manifests)}
    present = list(_present_uses(view, (row for row in view.services.values() if row.one_off is None)))
    wanted = list(_wanted_uses(view, prepared))
    mounted = {use.volume for use in wanted} | {use.volume for use in present if use.stack not in affected}
    known = {use.volume for use in present}
    empty = [use for use in wanted if use.volume not in known and not _nodes_with_data(view, use)]
    left: defaultdict[str, list[VolumeUse]] = defaultdict(list)
    for use in present:
        if use.volume not in mounted and _nodes_with_data(view, use):
            left[use.volume].append(use)
    sources = {stack.owner.source for stack in prepared.manifests} if empty else ()
    for use in (use for source in sources for use in _recently_dropped(view, source, present)):
        if use.volume not in mounted and any(_is_successor(use, new) for new in empty):
            left[use.volume].append(use)
    return [_orphan(view, left[name], empty)._replace(is_in_use=name in known) for name in sorted(left)]


def with_path_losses(orphans: Collection[OrphanedVolume], losses: Iterable[OrphanedVolume]) -> list[OrphanedVolume]:
    """Add what `data_paths` has found. A renamed volume keeps its own description, and a merely dropped one gives way."""
    renamed = [orphan.old for orphan in orphans if orphan.replacement is not None]
    added = [loss for loss in losses if not any(is_slot_of(loss.old.volume, old.volume, old.service) for old in renamed)]
    described = {loss.old.volume for loss in added}
    return [*(orphan for orphan in orphans if orphan.old.volume not in described), *added]


def changes_volumes(view: View, prepared: PreparedStacks) -> bool:
    """Return True if a stack in `prepared` would mount other volumes than it does now. Only then can it leave data behind."""
    services = (row for stack in prepared.manifests for row in view.services_of_stack(stack.name))
    present, wanted = _present_uses(view, services), _wanted_uses(view, prepared)
    return {(use.stack, use.volume) for use in present} != {(use.stack, use.volume) for use in wanted}


def contested_volumes(view: View, prepared: PreparedStacks, lingering: Collection[str]) -> list[tuple[VolumeUse, VolumeUse]]:
    """Return the (old, new) uses of the data that `prepared` starts to mount while a stack in `lingering` still runs on it.

    That happens if a renamed stack keeps its data, but the removal of the old stack has to wait.
    """
    if not lingering:
        return []
    present = list(_present_uses(view, (row for row in view.services.values() if row.one_off is None)))
    held = {use.volume: use for use in present if use.stack in lingering}
    known = {(use.service, use.volume) for use in present}
    new = (use for use in _wanted_uses(view, prepared) if (use.service, use.volume) not in known)
    return [*((held[use.volume], use) for use in new if use.volume in held), *_contested_folders(view, prepared, lingering)]


def _contested_folders(
    view: View, prepared: PreparedStacks, lingering: Collection[str]
) -> Iterator[tuple[VolumeUse, VolumeUse]]:
    """Yield the new services that would run a lingering one's program on its folder. Other programs may share a folder."""
    services = (service for stack in lingering for service in view.services_of_stack(stack) if not service.removing)
    held = [found for service in services for found in _folder_uses(view, service, spec_of(view, service.spec))]
    specs = {row.digest: row for row in prepared.specs}
    for stack in prepared.manifests if held else ():
        for wanted in stack.services:
            service = returning_service(view, stack.name, wanted)
            row = specs.get(wanted.spec) or view.specs.get(wanted.spec)
            if row is None or not service.removing:
                continue
            for new, data in _folder_uses(view, service, row.spec):
                yield from ((old, new) for old, other in held if old.repository == new.repository and data.overlaps(other))


def _folder_uses(view: View, service: Service, spec: TaskSpec) -> Iterator[tuple[VolumeUse, Data]]:
    for data in ServiceData.of(view, service, spec).exclusive:
        if data.path:
            yield VolumeUse(data.path, data.path, data.mount.target, service.stack, service.name, repository_of(spec)), data


def replacement_hazards(orphans: Iterable[OrphanedVolume], source: str, abandoned: Collection[str]) -> dict[str, list[Hazard]]:
    """Return a hazard for each volume that an empty one replaces, by stack, unless the user has `abandoned` it.

    `source` is "" for an `apply`.
    """
    replaced = [(orphan, orphan.replacement) for orphan in orphans if orphan.replacement is not None]
    abandon = _abandon_hint((orphan for orphan, _ in replaced), source)
    hazards: dict[str, list[Hazard]] = {}
    for orphan, new in replaced:
        if orphan.old.volume not in abandoned:
            hazard = Hazard(
                code=ORPHANED,
                subject=orphan.old.volume,
                message=orphan.description,
                choices=(f"to keep the data, {orphan.remedy}", abandon),
                key=f"services.{new.service.removeprefix(f'{new.stack}_')}.volumes",
            )
            hazards.setdefault(new.stack, []).append(hazard)
    return hazards


def orphan_refusal(orphans: Iterable[OrphanedVolume], source: str, abandoned: Collection[str]) -> Rejected | None:
    """Return the refusal of a commit for its `replacement_hazards`, or None if it has none."""
    hazards = [hazard for found in replacement_hazards(orphans, source, abandoned).values() for hazard in found]
    if not hazards:
        return None
    remedies = dict.fromkeys(hazard.choices[0] for hazard in hazards)
    return Rejected(
        code=ORPHANED,
        message=f"the commit is waiting: {'; '.join(hazard.message for hazard in hazards)}",
        hint="; ".join((*remedies, hazards[0].choices[-1])),
    )


def skipped_stack_refusal(
    orphans: Iterable[OrphanedVolume], skipped: str, source: str, abandoned: Collection[str], *, approve_prune: bool
) -> Rejected | None:
    """Return the refusal of a commit that removes stacks with data while its new stack `skipped` has errors, because that may
    be one of them under a new name. Return None if the user has `abandoned` all the volumes.
    """
    arguments = f"{source} --approve-prune" if approve_prune else source  # without it, the removal would wait again
    left = list(orphans)
    if all(one.old.volume in abandoned for one in left):
        return None
    data = "; ".join(one.description for one in left)
    return Rejected(
        code=ORPHANED,
        message=f"the commit is waiting: its new stack {skipped} has errors and may be a renamed one, and {data}",
        hint=f"to keep the data, fix the errors that `stackd validate` lists; {_abandon_hint(left, arguments)}",
    )


def _abandon_hint(orphans: Iterable[OrphanedVolume], source: str) -> str:
    names = dict.fromkeys(orphan.old.volume for orphan in orphans)
    options = " ".join(f"--abandon-volume {shlex.quote(name)}" for name in names)
    if not source:
        return f"to deploy without the old data, add `{options}` to `stackd apply`"
    return f"to deploy without the old data, run `stackd sync {source} {options}`"


def contest_refusal(old: VolumeUse, new: VolumeUse, source: str) -> Rejected:
    """Return the refusal of a commit whose service would mount a volume that is still used by a stack whose removal is waiting
    for approval.
    """
    kind = "folder" if "/" in new.volume else "volume"
    return Rejected(
        code=CONTESTED,
        message=f"the commit is waiting: {new.service} would use {kind} {new.volume} while {old.service} still runs on it",
        hint=f"run `stackd sync {source} --approve-prune` to remove the stack {old.stack} in the same deployment",
    )


def orphan_warnings(orphans: Iterable[OrphanedVolume]) -> Iterator[WarningView]:
    """Yield the `stackd plan` warnings about volumes with data that no service would mount after the deployment."""
    for one in orphans:
        hint = f"to keep the data, {one.remedy}" if one.remedy else "the volume is kept; `stackd volume ls` lists it"
        yield WarningView(message=one.description, hint=hint)


def _orphan(view: View, uses: list[VolumeUse], empty: list[VolumeUse]) -> OrphanedVolume:
    """Describe a volume that no service would mount any more, with the most similar of the new `empty` volumes as its
    replacement.
    """
    pairs = [(old, new) for old in uses for new in empty if _likeness(old, new)]
    old, new = max(pairs, key=lambda pair: _likeness(*pair)) if pairs else (uses[0], None)
    left = f"the data in volume {old.volume} on {', '.join(_nodes_with_data(view, old))} would be left behind"
    if new is None:
        return OrphanedVolume(old, None, left)
    name = f'"{old.volume}"' if "{{" in old.volume else old.volume
    file = file_for_name(view, old.stack, new.file)
    remedy = f"set `name: {name}` under `volumes:` in {file}, for the volume that {new.service} mounts at {new.target}"
    return OrphanedVolume(old, new, f"{new.service} would start with the empty volume {new.volume}, and {left}", remedy)


def file_for_name(view: View, stack: str, file: str) -> str:
    """Describe the file in which to name a stack's volume. In the base file, all environments would get the same volume."""
    row = view.stacks.get(stack)
    if row is None or not row.environment:
        return file
    overlay = NamedEnvironment(row.environment).overlay_of(file, PurePosixPath(file).suffix)
    return f"{overlay} (create it if it is missing)"


def _recently_dropped(view: View, source: str, present: list[VolumeUse]) -> Iterator[VolumeUse]:
    """Yield the last mounts of the volumes with data that a recent revision of `source` stopped using. Skip volumes that one of
    the `present` mounts uses or has already replaced.
    """
    seen = {use.volume for use in present}
    for digests in _recent_definitions(view, source):
        uses = list(_manifest_uses(view, (row.stack for row in filter(None, map(view.manifests.get, digests)))))
        volumes = {use.volume for use in uses}
        added = [use for use in present if use.volume not in volumes]
        for use in uses:
            if use.volume in seen or _has_other_storage(view, use):
                continue
            if _nodes_with_data(view, use) and not any(_is_successor(use, new) for new in added):
                yield use
        seen |= volumes


def _has_other_storage(view: View, use: VolumeUse) -> bool:
    """Return True if a host folder or a kept anonymous volume has taken a volume's place, and so has the newer data."""
    service = view.service_named(use.service)
    if service is None or (row := view.specs.get(service.spec)) is None:
        return False
    targets = {mount.target for mount in writable_folders(row.spec).values()}
    targets.update(copy.target for copy in kept_copies(view, service, row.spec))
    return use.target in targets


def _recent_definitions(view: View, source: str) -> Iterator[tuple[ManifestDigest, ...]]:
    """Yield what a source's stacks were at its recent revisions, newest first. Then yield each stack at its previous
    release, which the commits of other stacks cannot push out of sight.
    """
    yield from (row.manifests for row in reversed(revisions_of(view, source)[-RECENT_REVISIONS:]))
    owned = (stack.name for stack in view.stacks.values() if stack.owner.source == source)
    histories = release_histories(view, owned).values()
    yield tuple(history[-2:][0].manifest for history in histories if history)


def _is_successor(old: VolumeUse, new: VolumeUse) -> bool:
    """Return True if a new mount takes the place of one that an earlier revision removed. Two commits are less likely to be
    related than two changes in one, so this needs the same service, or the same path, image and one name.
    """
    return old.service == new.service or _likeness(old, new) > 2 * _STRONG


def _likeness(old: VolumeUse, new: VolumeUse) -> int:
    """Return how much a new mount resembles an old one, or 0 if it is unrelated.

    It is related if it is in the same service, or if it has the same path or image and something else in common. The same path
    alone is not enough, because many images use `/data`.
    """
    strong = (old.target == new.target, old.repository == new.repository)
    weak = (
        old.stack == new.stack,
        old.service.removeprefix(f"{old.stack}_") == new.service.removeprefix(f"{new.stack}_"),
        old.volume.removeprefix(f"{old.stack}_") == new.volume.removeprefix(f"{new.stack}_"),
    )
    is_related = old.service == new.service or all(strong) or (any(strong) and any(weak))
    return _STRONG * sum(strong) + sum(weak) if is_related else 0


def _nodes_with_data(view: View, use: VolumeUse) -> tuple[str, ...]:
    """Return the nodes on which a task has written to the volume, unless that copy is being deleted."""
    names = {use.template, use.volume}
    if ".Task.Slot" in use.volume:
        names |= {copy.name for copy in view.volumes.values() if is_slot_of(copy.name, use.volume, use.service)}
    copies = [copy for name in names for copy in view.copies_of(name) if copy.since]
    copies = [copy for copy in copies if not (copy.removing or copy.discarded)]
    if use.volume != use.template:  # each service has its own volume under this template
        copies = [one for one in copies if one.name != use.template or any(held.service == use.service for held in one.holders)]
    return tuple(sorted({copy.hostname or copy.node_id for copy in copies}))


def _present_uses(view: View, services: Iterable[Service]) -> Iterator[VolumeUse]:
    for service in services:
        if not service.removing and (row := view.specs.get(service.submitted.spec)) is not None:
            yield from _uses(row.spec, service.stack, service.name)


def _wanted_uses(view: View, prepared: PreparedStacks) -> Iterator[VolumeUse]:
    return _manifest_uses(view, prepared.manifests, prepared.specs)


def _manifest_uses(view: View, stacks: Iterable[StackManifest], unstored: Iterable[SpecRow] = ()) -> Iterator[VolumeUse]:
    specs = {row.digest: row for row in unstored}
    for stack in stacks:
        for one in stack.services:
            if (row := specs.get(one.spec) or view.specs.get(one.spec)) is not None:
                yield from _uses(row.spec, stack.name, view.full_service_name(stack.name, one.name), stack.owner.file)


def _uses(spec: TaskSpec, stack: str, service: str, file: str = "") -> Iterator[VolumeUse]:
    persistent = persistent_volumes(spec)
    for mount in spec.container.mounts:
        if mount.source in persistent:
            volume = with_service_name(mount.source, service)
            yield VolumeUse(volume, mount.source, mount.target, stack, service, repository_of(spec), file)


def with_service_name(template: str, service: str) -> str:
    return _SERVICE_NAME.sub(service, template)


def repository_of(spec: TaskSpec) -> str:
    """Return the name of a spec's image without tag or digest."""
    return re.sub(r"(:[^:/]*)?(@.*)?$", "", spec.container.image, count=1)
