"""Gives each service that uses `${STACKD_COMMIT}` the ID of the commit that last changed it (design/builds). No I/O.

`git log` can't supply the ID, because one file defines several services.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.deploy.present_versions import PresentVersions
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
    present = PresentVersions(view, stack)
    running = present.running(name)
    digests = [version.spec for version in running] + [version.spec for version in present.released(name)]
    if running:  # an update may have stopped halfway
        digests += sorted({task.spec for task in view.tasks_of_service(running[0].id) if task.desired is TaskState.RUNNING})
    for row in filter(None, map(view.specs.get, digests)):
        if row.spec.commit and is_same_spec(without_placement(row.spec), without_placement(wanted)):
            return row.spec.commit
    return ""
