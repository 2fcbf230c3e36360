"""Says that replicas stay with the files that they share, and warns if they have separate copies. Read-only."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import KNOW, ProblemView, WarningView
from stackd.base.ids import NodeId
from stackd.engine.slots.volumes.shared_files import files_to_stay_with, nodes_with_files, shared_files, shared_targets
from stackd.engine.state.model import Service
from stackd.engine.state.model.releases import Release
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.slot_volumes import kept_copies
from stackd.manager.core.lookup import node_name
from stackd.spec.stack import ServiceSettings

SEVERAL_NODES_HINT = "to use several nodes, keep the files in object storage or on a file server such as NFS"


def split_file_problems(view: View, services: Iterable[Service]) -> Iterator[ProblemView]:
    """Yield a warning for each shared mount at which the replicas of a service see different files."""
    for service in services:
        if service.settings.replicas < 2 or service.removing or (row := view.specs.get(service.spec)) is None:
            continue
        for target, name in shared_files(view, service, row.spec).items():
            nodes = {copy.node_id for copy in view.copies_of(name) if _is_used_by(copy, service)}
            if len(nodes) > 1:
                why = f"each node has its own copy of {name} ({_list_nodes(view, nodes)})"
                yield _split_problem(service, target, why, "merge the copies into object storage or onto a file server")
        for target in shared_targets(service.settings):
            if sum(copy.target == target for copy in kept_copies(view, service, row.spec)) > 1:
                yield _split_problem(service, target, "each has its own anonymous volume", "merge them into a named volume")


def _is_used_by(copy: Volume, service: Service) -> bool:
    return any(holder.service == service.name for holder in copy.holders)


def _split_problem(service: Service, target: str, why: str, remedy: str) -> ProblemView:
    return ProblemView(
        level=KNOW,
        kind="split-files",
        code="volume.split",
        subject=f"{service.name}:{target}",
        stack=service.stack,
        what=f"the replicas of {service.name} don't see each other's files in {target}",
        why=why,
        next=f"{remedy}; if separate copies are intended, set {_per_node_setting(service, [target])}",
    )


def planned_file_warnings(before: View, after: View, names: Iterable[str]) -> Iterator[WarningView]:
    """Yield what a plan says about the shared files of the services that it changes."""
    for service in filter(None, map(after.service_named, names)):
        for problem in split_file_problems(after, [service]):
            yield WarningView(message=f"{problem.what}: {problem.why}", hint=problem.next)
        old = before.service_named(service.name)
        yield from _one_node_warnings(after, service.submitted, old.settings if old else None)


def released_file_warnings(view: View, stacks: Iterable[str], commit: str) -> Iterator[WarningView]:
    """Yield a warning for each service to which `commit`, as its stack's newest release, has added replicas on one node."""
    for stack in sorted(stacks):
        history = view.stored_releases(stack)
        if not history or history[-1].label != commit:
            continue
        earlier = _settings_in(view, history[-2]) if len(history) > 1 else {}
        for service in view.services_of_stack(stack):
            yield from _one_node_warnings(view, service, earlier.get(service.name))


def _settings_in(view: View, release: Release) -> dict[str, ServiceSettings]:
    manifest = view.manifests.get(release.manifest)
    if manifest is None:
        return {}
    return {f"{release.stack}_{service.name}": service.settings for service in manifest.stack.services}


def _one_node_warnings(view: View, service: Service, earlier: ServiceSettings | None) -> Iterator[WarningView]:
    row = view.specs.get(service.spec)
    if row is None or len(view.nodes) < 2 or not _shares_more(service.settings, earlier):
        return
    names = files_to_stay_with(view, service, row.spec)
    nodes = {node for name in names.values() for node in nodes_with_files(view, service, name)}
    if not names or len(nodes) > 1:
        return
    files = " and ".join(f"the {'host folder' if is_folder(name) else 'volume'} {name}" for name in names.values())
    yield WarningView(
        message=f"the replicas of {service.name} run on {_list_nodes(view, nodes) or 'one node'}, because they share {files}",
        hint=f"{SEVERAL_NODES_HINT}; {_per_node_setting(service, names)} lets new replicas have their own copies",
    )


def _shares_more(settings: ServiceSettings, earlier: ServiceSettings | None) -> bool:
    if earlier is None or settings.replicas > earlier.replicas:
        return True
    return not set(shared_targets(settings)).issubset(shared_targets(earlier))


def _per_node_setting(service: Service, targets: Iterable[str]) -> str:
    return f"`x-stackd: {{volumes: {{per_node: [{', '.join(sorted({*targets, *service.settings.per_node_mounts}))}]}}}}`"


def _list_nodes(view: View, nodes: Iterable[NodeId]) -> str:
    return ", ".join(sorted(node_name(view, node) for node in nodes))
