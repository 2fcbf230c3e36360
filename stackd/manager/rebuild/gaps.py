"""Compares a cluster with a trial of its rebuild, for `stackd plan --rebuild`. No I/O."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterator

from stackd.api.control.cluster_file import GapKind, GapView, RebuildPlanView, RestoredVolumeView
from stackd.base.errors import Refused
from stackd.engine.admit.commands.services.stack_objects import listed_names
from stackd.engine.state.model import Service, Source
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.sources.cluster_file_entries import declaration, managing_source
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.values import Role
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.cluster_file import own_entry
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import identities
from stackd.manager.rebuild.data import EXPORT, DataForecast, Listings, is_lasting
from stackd.manager.rebuild.export import exported_entries
from stackd.manager.rebuild.trial import RebuildTrial, Snapshots
from stackd.manager.sources.cluster_file.draft import own_differences
from stackd.manager.sources.cluster_file.losses import shortfalls
from stackd.manager.views.environment_names import EnvironmentNames, Origin
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.cluster_file.keys import Entries
from stackd.spec.cluster_file.write import HIDDEN, differences
from stackd.spec.stack import External, ExternalKind
from stackd.spec.syntax.shorthand import image_with_tag
from stackd.spec.volumes.mount_kinds import HOST_PATHS, writes_to

_SYSTEM_PATHS = ("/dev/", "/proc/", "/sys/", "/run/", "/var/run/", "/tmp/", "/etc/localtime/")
_LOGIN_OPTIONS = {"ssh key": "--ssh-key FILE --known-hosts FILE", "token": "--token-file FILE", "CA certificate": "--ca FILE"}


def rebuild_plan(
    live: View, trial: RebuildTrial, snapshots: Snapshots, listings: Listings, sealer: BlobSealer
) -> RebuildPlanView:
    """Return what the cluster `live` has and its rebuild would lack."""
    source, entries = managing_source(live), exported_entries(live, sealer)
    data = list(DataForecast(live, trial.view, listings).results())
    is_file_refused = source is not None and not declaration(trial.configured).owned
    gaps = (
        *(() if is_file_refused else _file_gaps(live, snapshots, entries, sealer)),
        *(() if is_file_refused else _entry_gaps(entries, exported_entries(trial.configured, sealer))),
        *_source_gaps(live, trial, snapshots),
        *_name_gaps(live, trial.view),
        *_service_gaps(live, trial),
        *(one for one in data if isinstance(one, GapView)),
    )
    return RebuildPlanView(
        gaps=tuple(dict.fromkeys(gaps)),
        volumes=tuple(one for one in data if isinstance(one, RestoredVolumeView)),
        notes=tuple(_notes(live)),
        command=_command(source, trial.configured) if source is not None else "",
        recovery_key="".join(key.recipient for key in declaration(live).recovery_keys[-1:]),
    )


def _gap(kind: GapKind, subject: str, why: str, fix: str) -> GapView:
    return GapView(kind=kind, subject=subject, why=why, fix=fix)


def _file_gaps(live: View, snapshots: Snapshots, entries: Entries, sealer: BlobSealer) -> Iterator[GapView]:
    """Yield what is wrong with the cluster file as a whole, and with the entry of its own source."""
    from stackd.security.sops.cluster_secrets import open_cluster_file  # lazy import: few clusters use SOPS

    keys = declaration(live).recovery_keys
    if (source := managing_source(live)) is None:
        if not keys:
            yield _gap(GapKind.KEY, "recovery key", "the cluster has none", "run `stackd secret keygen --recovery FILE`")
        fix = "run `stackd cluster export DIR`, commit it, and add DIR with `stackd source add --manage-cluster`"
        yield _gap(GapKind.CLUSTER, "cluster file", "no source manages the cluster", fix)
    elif isinstance(snapshot := snapshots[source.name], SourceSnapshot) and snapshot.cluster_file is not None:
        path = f"sources.{source.name}"
        opened = open_cluster_file(snapshot.cluster_file, identities(keys, sealer))
        try:
            name, declared = own_entry(opened, source.location, source.ref, source.path)
        except Refused as error:
            yield _gap(GapKind.ENTRY, path, error.message, EXPORT)
            return
        if lost := own_differences(declared, entries[path]) + (["name"] if name != source.name else []):
            yield _gap(GapKind.ENTRY, path, f"the cluster file lacks its {', '.join(lost)}", EXPORT)


def _entry_gaps(live: Entries, rebuilt: Entries) -> Iterator[GapView]:
    for path, value in live.items():
        found = list(differences(path, value, rebuilt.get(path)))
        if any(f"{path}.{one.key}".rstrip(".").endswith(".age_keys") for one in found):
            yield _gap(GapKind.KEY, path, "the cluster file lacks this key for the stacks' encrypted files", EXPORT)
        elif path not in rebuilt:
            yield _gap(GapKind.ENTRY, path, "it is not in the cluster file", EXPORT)
        elif found:
            why = "; ".join(f"{one.key or 'it'} would be {one.after}, not {one.before}" for one in found)
            yield _gap(GapKind.ENTRY, path, why.replace(f"be {HIDDEN}, not {HIDDEN}", "have other content"), EXPORT)


def _source_gaps(live: View, trial: RebuildTrial, snapshots: Snapshots) -> Iterator[GapView]:
    for name, error in sorted(trial.refusals.items()):
        stacks = ", ".join(sorted(one.name for one in live.stacks.values() if one.owner.source == name))
        why = f"{stacks or 'it'} would not be deployed: {f'{error.position}: ' if error.position else ''}{error.message}"
        lacks_key = error.code == "secret.file.no_key"
        yield _gap(GapKind.SOURCE, name, why, EXPORT if lacks_key else error.hint or "correct it in the repository")
    for name in sorted(trial.hazards):
        for stop in trial.hazards[name]:
            yield _gap(GapKind.STACK, stop.stack, f"it would be stopped: {stop.message}", stop.hint)
    for name, snapshot in snapshots.items():
        if isinstance(snapshot, SourceSnapshot) and (used := sorted(key for key, value in snapshot.variables.items() if value)):
            why = f"it takes {', '.join(used)} from the environment of the leader's daemon"
            file = snapshot.settings.environment.variables_file
            yield _gap(GapKind.SOURCE, name, why, f"commit the values: `stackd secret edit {file}.enc`")
    for stack in sorted(live.stacks.values(), key=lambda one: one.name):
        if stack.name in trial.view.stacks or stack.preview is not None or (owner := stack.owner.source) in trial.refusals:
            continue
        if owner in snapshots:
            why = f"the newest commit of {owner} lacks it, or it would be skipped for an error"
            yield _gap(GapKind.STACK, stack.name, why, f"run `stackd plan --source {owner}`, and correct its file")
        else:
            why = "its files are in a directory on a host" if owner else "it was deployed by hand"
            yield _gap(GapKind.STACK, stack.name, why, "commit it to a git source, and run `stackd sync SOURCE --adopt`")


def _name_gaps(live: View, rebuilt: View) -> Iterator[GapView]:
    """Yield the networks, configs and secrets that stacks keep only because they run with them."""
    for stack in sorted((row for row in rebuilt.stacks.values() if row.suffix), key=lambda row: row.name):
        before, after = current_manifest(live, stack.name), current_manifest(rebuilt, stack.name)
        if before is None or after is None:
            continue
        names = EnvironmentNames(rebuilt, Origin.of_stack(rebuilt, stack))
        for name in sorted(_object_names(before) - _object_names(after), key=lambda name: (name.kind, name.name)):
            if counterpart := names.counterpart(name):
                why = f"it would switch from the {name.kind} {name.name} to {counterpart}"
                fix = (
                    f"list {name.name} under `x-stackd.shared_names` to keep it, or write {counterpart} in the stack's overlay"
                )
                yield _gap(GapKind.STACK, stack.name, why, fix)


def _object_names(stack: StackManifest) -> set[External]:
    return {*stack.externals, *(External(kind=kind, name=name) for kind in ExternalKind for name in listed_names(stack, kind))}


def _service_gaps(live: View, trial: RebuildTrial) -> Iterator[GapView]:
    for one in shortfalls(live, trial.view):
        why = f"it would run {one.running} of {one.wanted} tasks: {one.reason}"
        yield _gap(GapKind.SERVICE, one.service, why, "add what it waits for to the cluster file")
    pushed = {image.name for image in live.cluster.images} if live.cluster is not None else set()
    for service in sorted(filter(lambda one: is_lasting(live, one), live.services.values()), key=lambda one: one.name):
        is_extra = (not service.stack or service.stack in trial.view.stacks) and not trial.view.service_named(service.name)
        if is_extra or service.override:
            why = "no commit has it" if is_extra else "its changes by hand would be lost"
            yield _gap(GapKind.SERVICE, service.name, why, "describe it in a stack file, and commit that")
        if (row := live.specs.get(service.spec)) is None:
            continue
        image = row.spec.container.image
        if is_built_name(image):
            yield from _build_gaps(live, service, image)
        elif image_with_tag(image) in pushed:
            yield _gap(GapKind.IMAGE, image, "it was pushed to the cluster", "push it to a registry, and use that name")
        for mount in row.spec.container.mounts:
            is_recorded = any(one.holders for one in live.copies_of(posixpath.normpath(mount.source)))  # see `DataForecast`
            if writes_to(mount, HOST_PATHS) and not is_recorded and not f"{mount.source}/".startswith(_SYSTEM_PATHS):
                why = f"{service.name} can write to this path of its host, which stackd doesn't back up"
                yield _gap(GapKind.DATA, mount.source, why, "use a volume with `x-stackd.backup`, or mount it read-only")


def _build_gaps(live: View, service: Service, image: str) -> Iterator[GapView]:
    """Yield a gap for a built image unless its source has a builder, which would build it again."""
    source = live.sources.get(source_of(live, service.stack))
    if source is None:
        return  # the stack is a gap already
    builds = builds_of(live, source.name)
    if any(build.is_promoted and build.images and build.stack == service.stack and build.is_current for build in builds):
        return  # it is a gap of the source that has built it
    if not source.has_builder:
        why = "it was built outside the cluster, so its stack would wait for `stackd sync --build`"
        yield _gap(
            GapKind.IMAGE, image, why, f"run `stackd source update {source.name} --builder NODE`, and export the cluster"
        )


def _notes(live: View) -> Iterator[str]:
    if (cluster := live.cluster) is None:
        return
    places = {
        *(one.location for one in cluster.backup_targets),
        *(one.location for one in live.sources.values() if not one.node),
    }
    for place in sorted(one for one in places if one.startswith(("/", "file:"))):
        yield f"{place} is a directory: it must outlive the hosts, and be mounted on the new ones"
    for source in (one for one in live.sources.values() if not (one.manages_cluster or one.preview_of)):
        if source.needs_approval or source.after:
            yield f"source {source.name} would wait for {'an approval' if source.needs_approval else source.after}"
    for source in live.sources.values():
        if source.webhook is not None:
            yield f"source {source.name} would only poll until `stackd source webhook {source.name}`"
        if source.previews is not None:
            yield f"source {source.name} would have no previews until `stackd source previews {source.name} --domain PATTERN`"
    if live.users:
        yield f"these users would need new credentials: {', '.join(sorted(one.name for one in live.users.values()))}"
    if live.certificates:
        yield "DNS must point to the new entry nodes, and certificates would be issued anew"
    if cluster.sealed_unlock_key:
        yield "autolock would be off until `stackd cluster update --autolock`"
    if cluster.data_path_port:
        yield f"overlay traffic would use the default port, and not {cluster.data_path_port}"


def _command(source: Source, rebuilt: View) -> str:
    given = {"--git": source.location, "--ref": source.ref, "--path": source.path}
    options = [f"{name} {shlex.quote(value)}" for name, value in given.items() if value]
    options += filter(None, map(_LOGIN_OPTIONS.get, source.credentials.parts if source.credentials else ()))
    options += ["--manage-cluster", *(["--age-key FILE"] if declaration(rebuilt).recovery_keys else ())]
    if len(nodes := declaration(rebuilt).nodes) > 1:
        options.append(f"--node {min(nodes, key=lambda one: one.role is not Role.MANAGER).name}")
    return f"stackd cluster init {' '.join(options)}"
