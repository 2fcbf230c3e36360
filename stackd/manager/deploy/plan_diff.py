"""The differences between a deployment's files and the cluster. Read-only.

Nothing here reads the end of a forecast, where a revert would cancel out the change that it undoes (design/sources).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from msgspec.structs import replace

from stackd.api.views import ChangeView, FileChangeView, ObjectPlanView
from stackd.base.ids import NodeId, SpecDigest
from stackd.engine.admit.commands.services.stack_objects import objects_of
from stackd.engine.admit.references import NamedObject, find_object, is_available, names_in
from stackd.engine.slots.slots import is_live, is_running, node_matches
from stackd.engine.state.model import Network, Service
from stackd.engine.state.releases.definitions import is_same_settings
from stackd.engine.state.view import View
from stackd.manager.deploy.plan_changes import (
    ReadArchive,
    file_changes,
    redacted_changes,
    spec_changes,
    spec_of,
    without_file_contents,
)
from stackd.spec.diff.changes import changed_fields
from stackd.spec.stack import ExternalKind, ServiceSettings, TaskSpec
from stackd.spec.stack.digest import without_placement
from stackd.spec.stack.redact import HIDDEN, redact_values

_KEPT = "the deployment leaves it as it is, because it was rolled back or changed by hand"
_BEHIND = "an earlier change has not reached all its tasks"
_STILL_SERVING = "it was removed earlier, but still runs"


@dataclass(frozen=True, slots=True)
class PlannedStates:
    """The cluster `before` a deployment, right after it was `submitted`, and as its files have `defined` it. The last two
    differ only in stacks that a commit leaves alone.
    """

    before: View
    submitted: View
    defined: View


@dataclass(frozen=True, slots=True)
class ServiceDiff:
    """The versions of the service with one name, each None if there is no such service.

    The deployment replaces `old` with `new`, and the files ask for `defined`. `outdated` are the versions other than `old`
    that still run and differ from the files.
    """

    old: Service | None
    new: Service | None
    defined: Service | None
    outdated: tuple[Service, ...]

    @property
    def service(self) -> Service:
        return self.new or self.old or self.defined or self.outdated[0]

    @property
    def action(self) -> str:
        old = self.old
        new = self.new
        if old is None:
            return "unchanged" if new is None else "create"
        if new is None:
            return "remove"
        if is_same_definition(old, new):
            runs_again = new.iteration and (old.iteration, old.spec_version) != (new.iteration, new.spec_version)
            return "update" if runs_again else "unchanged"
        scaled = replace(old, settings=replace(old.settings, replicas=new.settings.replicas))
        return "scale" if is_same_definition(scaled, new) else "update"

    @property
    def other_cause(self) -> str:
        """Return why the service differs from its file in a way that this deployment doesn't cause, or ""."""
        if not is_same_definition(self.new, self.defined):
            return _KEPT
        if not self.outdated:
            return ""
        return _STILL_SERVING if self.old is None else _BEHIND


def is_same_definition(one: Service | None, other: Service | None) -> bool:
    if one is None or other is None:
        return one is other
    return one.spec == other.spec and is_same_settings(one.settings, other.settings)


def services_by_name(view: View, stacks: Iterable[str]) -> dict[str, Service]:
    """Return the stacks' services as they were last submitted. Those that are being removed have released their names."""
    return {row.name: row.submitted for stack in stacks for row in view.services_of_stack(stack) if not row.removing}


def service_diffs(states: PlannedStates, stacks: Collection[str]) -> list[ServiceDiff]:
    """Compare each service of `stacks`, in the order of their names."""
    before = states.before
    old = services_by_name(before, stacks)
    new = services_by_name(states.submitted, stacks)
    defined = services_by_name(states.defined, stacks)
    leaving = {row.name: row for row in before.removed_services() if row.keeps_serving and row.stack in stacks}
    diffs = []
    for name in sorted({*old, *new, *defined, *leaving}):
        outdated: tuple[Service, ...] = ()
        if name in old and name in defined:
            present = before.services.get(old[name].id) or old[name]
            outdated = tuple(_outdated_versions(states, present, defined[name]))
        elif name in leaving and name not in defined and name not in old:
            outdated = (leaving[name],)
        diffs.append(ServiceDiff(old.get(name), new.get(name), defined.get(name), outdated))
    return diffs


def _outdated_versions(states: PlannedStates, present: Service, defined: Service) -> Iterator[Service]:
    """Yield the versions that run although a later one was submitted, unless the files return to them."""
    before = states.before
    wanted = spec_of(states.defined, defined)
    latest = spec_of(before, present.submitted)
    if present.iteration or wanted is None or latest is None:
        return
    tasks = [task for task in before.each_task_of_service(present.id) if is_live(task) and is_running(before, task)]
    places = {(task.spec, task.node_id) for task in tasks}
    outdated = {place[0] for place in places if not _runs_as(before, *place, latest) and not _runs_as(before, *place, wanted)}
    for digest in sorted(outdated):
        yield replace(present, spec=digest)
    if tasks and present.settings not in (present.submitted.settings, defined.settings):
        yield present


def _runs_as(view: View, digest: SpecDigest, node: NodeId, wanted: TaskSpec) -> bool:
    """Return True if a task is as a spec asks. A due restart, or new constraints that its node meets, are no difference."""
    row = view.specs.get(digest)
    if row is None:
        return True
    spec = replace(row.spec, force=wanted.force)
    return spec == wanted or (without_placement(spec) == without_placement(wanted) and node_matches(view, wanted, node))


def field_changes(
    before: View, after: View, old: Service | None, new: Service | None, *, values: bool, from_source: bool
) -> list[ChangeView]:
    """Return the changed fields of a service. If `values` is False, hide the values that the caller didn't supply: the old
    ones, and also the new ones if they come from a git source.
    """
    if old is None or new is None:
        return []
    was, will = spec_of(before, old), spec_of(after, new)
    if values or was is None or will is None:
        fields = spec_changes(was, will)
    else:
        fields = redacted_changes(was, will) if from_source else spec_changes(redact_values(was, known=will), will)
    settings = old.settings if values or from_source else _without_backup_command(old.settings, known=new.settings)
    changes = (*changed_fields(settings, new.settings), *fields)
    return [ChangeView(field=field, before=old_text, after=new_text) for field, old_text, new_text in changes]


def _without_backup_command(settings: ServiceSettings, *, known: ServiceSettings) -> ServiceSettings:
    backup = settings.backup
    if backup is None or not backup.before or (known.backup is not None and known.backup.before == backup.before):
        return settings
    return replace(settings, backup=replace(backup, before=HIDDEN))


def listed_changes(
    states: PlannedStates, diff: ServiceDiff, read_archive: ReadArchive, *, values: bool, from_source: bool
) -> tuple[tuple[ChangeView, ...], tuple[FileChangeView, ...]]:
    """Return the fields and files in which a service differs from its definition. Created and removed services list none."""
    defined = diff.defined
    if diff.old is None or defined is None:
        return (), ()
    changes: list[ChangeView] = []
    files: list[FileChangeView] = []
    for old in (*diff.outdated, diff.old):
        if is_same_definition(old, defined):
            continue
        found = field_changes(states.before, states.defined, old, defined, values=values, from_source=from_source)
        was = spec_of(states.before, old)
        will = spec_of(states.defined, defined)
        if was is not None and will is not None:
            if without_file_contents(was, will).container.mounts == will.container.mounts:
                found = [one for one in found if one.field != "container.mounts"]
            files += file_changes(states.before, states.defined, was, will, read_archive, lines=values)
        changes += found
    return tuple(dict.fromkeys(changes)), tuple(dict.fromkeys(files))


def object_plans(states: PlannedStates, stacks: Collection[str], diffs: Iterable[ServiceDiff]) -> Iterator[ObjectPlanView]:
    """Yield the changes of networks, configs and secrets that the change of a service doesn't already show."""
    specs = []
    for diff in diffs:
        if not is_same_definition(diff.old, diff.defined):
            specs += [spec_of(states.before, diff.old)] if diff.old else []
            specs += [spec_of(states.defined, diff.defined)] if diff.defined else []
    for kind in ExternalKind:
        shown = {name for spec in specs if spec is not None for name in names_in(spec, kind)}
        old = _objects_by_name(states.before, kind, stacks)
        new = _objects_by_name(states.submitted, kind, stacks)
        for name in sorted(old.keys() | new.keys()):
            stack = (new.get(name) or old[name]).stack
            if name in old and name in new:
                fields = _changed_keys(old[name], new[name])
                if fields and not (name in shown and fields == ("content",)):
                    yield ObjectPlanView(kind=kind.value, name=name, stack=stack, action="update", fields=fields)
            elif name not in shown and (name in new or not _stays(states.submitted, kind, name)):
                yield ObjectPlanView(kind=kind.value, name=name, stack=stack, action="create" if name in new else "remove")


def _stays(view: View, kind: ExternalKind, name: str) -> bool:
    """Return True if an object that has left its stack isn't removed, because it has other users or another owner."""
    row = find_object(view, kind, name)
    return row is not None and is_available(view, kind, row)


def _objects_by_name(view: View, kind: ExternalKind, stacks: Iterable[str]) -> dict[str, NamedObject]:
    return {row.name: row for stack in stacks for row in objects_of(view, kind, stack) if not row.removing}


def _changed_keys(old: NamedObject, new: NamedObject) -> tuple[str, ...]:
    was = _keys_of(old)
    return tuple(key for key, value in _keys_of(new).items() if value != was[key])


def _keys_of(row: NamedObject) -> dict[str, object]:
    """Return the definition of a network, config or secret by the keys of a stack file."""
    if not isinstance(row, Network):
        return {"content": row.digest, "labels": row.labels, "template_driver": row.template}
    spec = row.spec
    return {
        "driver": spec.driver,
        "driver_opts": spec.driver_options,
        "internal": spec.internal,
        "attachable": spec.attachable,
        "enable_ipv6": spec.ipv6,
        "ipam": (spec.ipam_driver, spec.pools, spec.ipam_options),
        "labels": spec.labels,
    }
