"""Gives each service that uses `${STACKD_COMMIT}` the ID of the commit that last changed it (design/builds). No I/O.

`git log` can't supply the ID, because one file defines several services.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.env.commit_id import uses_commit, with_commit
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.digest import spec_digest, without_placement


def with_commit_ids(view: View, prepared: PreparedStacks, new_ids: Mapping[str, str]) -> PreparedStacks:
    """Fill in the ID that each unchanged service has. A changed one gets its stack's from `new_ids`, or keeps the marker."""
    marked = {row.digest for row in prepared.specs if uses_commit(row.spec)}
    if not marked:
        return prepared
    rows = {row.digest: row for row in prepared.specs}
    used: dict[SpecDigest, SpecRow] = {}

    def filled(stack: str, service: ServiceManifest) -> ServiceManifest:
        row = rows[service.spec]
        if row.digest in marked:
            commit = _kept_id(view, stack, service.name, row.spec) or new_ids.get(stack)
            if commit:
                spec = with_commit(row.spec, commit)
                row = SpecRow(digest=spec_digest(spec), spec=spec)
        used[row.digest] = row
        return replace(service, spec=row.digest)

    manifests = []
    for manifest in prepared.manifests:
        services = tuple(filled(manifest.name, service) for service in manifest.services)
        manifests.append(replace(manifest, services=services))
    return replace(prepared, manifests=tuple(manifests), specs=tuple(used.values()))


def _kept_id(view: View, stack: str, name: str, wanted: TaskSpec) -> str:
    """Return the ID in a present version of a service that `wanted` wouldn't otherwise replace, or ""."""
    for row in filter(None, map(view.specs.get, _present_versions(view, stack, name))):
        if row.spec.commit and is_same_spec(without_placement(row.spec), without_placement(wanted)):
            return row.spec.commit
    return ""


def _present_versions(view: View, stack: str, name: str) -> Iterator[SpecDigest]:
    service = view.service_named(f"{stack}_{name}")
    if service is not None:
        yield service.submitted.spec
        yield service.spec
    if (release := current_manifest(view, stack)) is not None:  # a manual change or a failure may have left it
        yield from (released.spec for released in release.services if released.name == name)
    if service is not None:  # an update may have stopped halfway
        yield from sorted({task.spec for task in view.tasks_of_service(service.id) if task.desired is TaskState.RUNNING})
