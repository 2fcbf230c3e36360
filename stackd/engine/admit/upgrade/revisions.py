"""Reads the results of revisions that were stored below feature level 7, which lack a cause or cover too few services."""

from __future__ import annotations

from stackd.engine.slots.health import service_health
from stackd.engine.state.model import Revision
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View


def failed_service_name(revision: Revision) -> str:
    """Return the name of the service that has failed a revision, or "". Below feature level 7, it is stored only as the prefix
    of the message.
    """
    if revision.cause is not None:
        return revision.cause.service
    name, separator, _ = revision.message.partition(": ")
    return name if separator and revision.state in (RevisionState.FAILED, RevisionState.ROLLED_BACK) else ""


def inherited_failure(view: View, revision: Revision) -> Revision | None:
    """Return an earlier failed revision whose faulty service definition is still part of `revision`, or None.

    Earlier releases judged a revision only by the services that it changed, so a commit that followed a failed migration could
    be recorded as converged. A failure doesn't count if the definition is known to have run since.
    """
    if revision.covers_all_services:
        return None
    earlier = [row for row in view.revisions.values() if row.source == revision.source and row.created_at < revision.created_at]
    converged = [revision, *(row for row in earlier if row.state is RevisionState.CONVERGED and not row.kind.is_rollback)]
    for failed in earlier:
        name = failed_service_name(failed)
        definition = _definition_in(view, failed, name) if name else None
        if definition is None or definition != _definition_in(view, revision, name):
            continue
        service = view.service_named(name)
        if service is None:
            return failed
        was_retried = any(row.created_at > failed.created_at and service.id in row.services for row in converged)
        if not was_retried and not (has_definition(view, service, definition) and service_health(view, service).converged):
            return failed
    return None


def _definition_in(view: View, revision: Revision, service: str) -> ServiceManifest | None:
    """Return the stored definition that a revision has for the service with this full name, or None."""
    stacks = (row.stack for row in filter(None, map(view.manifests.get, revision.manifests)))
    candidates = ((stack, one) for stack in stacks if service.startswith(stack.name) for one in stack.services)
    return next((one for stack, one in candidates if f"{stack.name}_{one.name}" == service), None)
