"""Converts the revisions from below feature level 8, which lack a cause or their changed stacks, or cover too few services."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from stackd.engine.slots.health import service_health
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.model.outcomes import Cause, CauseKind
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.engine.upgrade.conversion import Conversion

_CAUSE_KINDS = {RevisionState.FAILED: CauseKind.UPDATE_FAILED, RevisionState.ROLLED_BACK: CauseKind.ROLLED_BACK}


def convert_revisions(view: View) -> Iterator[Conversion]:
    """Give each revision its changed stacks, its cause, and a result that covers all its services.

    The newest comes first, so that each is judged by the old forms of the earlier ones, wherever a slice has ended.
    """
    histories: dict[str, list[Revision]] = {}
    for revision in sorted(view.revisions.values(), key=lambda row: (row.created_at, row.id)):
        histories.setdefault(revision.source, []).append(revision)
    for history in histories.values():
        failures = [revision for revision in history if _cause_of(revision) is not None]
        for revision in reversed(history):
            if revision.changed is None or not revision.has_outcomes:
                yield partial(_convert_revision, revision, history, failures)


def _convert_revision(revision: Revision, history: Sequence[Revision], failures: Sequence[Revision], draft: Draft) -> None:
    result = _inherited_failure(draft, revision, history, failures) or revision
    converted = replace(
        revision,
        state=result.state,
        message=result.message,
        cause=_cause_of(result),
        changed=revision.stacks if revision.changed is None else revision.changed,  # it was judged as a whole
        reverts=False,  # an upgrade alone reverts nothing, and today's rules find more failures
        covers_all_services=bool(revision.finished_at),
        has_outcomes=True,
    )
    draft.put(converted)


def _cause_of(revision: Revision) -> Cause | None:
    """Return why a revision has failed. Below feature level 7, only the prefix of its message names the service."""
    if revision.cause is not None:
        return revision.cause
    service, separator, detail = revision.message.partition(": ")
    if not separator or revision.state not in _CAUSE_KINDS:
        return None
    return Cause(kind=_CAUSE_KINDS[revision.state], service=service, detail=detail)


def _inherited_failure(
    view: View, revision: Revision, history: Sequence[Revision], failures: Sequence[Revision]
) -> Revision | None:
    """Return an earlier failed revision whose faulty service definition is still part of a converged `revision`, or None.

    Earlier releases judged a revision only by the services that it changed, so a commit that followed a failed migration could
    be recorded as converged. A failure doesn't count if the definition is known to have run since.
    """
    if revision.covers_all_services or revision.state is not RevisionState.CONVERGED:
        return None
    for failed in failures:
        cause = _cause_of(failed)
        if cause is None or failed.created_at >= revision.created_at:
            continue
        definition = _definition_in(view, failed, cause.service)
        if definition is None or definition != _definition_in(view, revision, cause.service):
            continue
        service = view.service_named(cause.service)
        if service is None:
            return failed
        between = (row for row in history if failed.created_at < row.created_at < revision.created_at)
        converged = [revision, *(row for row in between if row.state is RevisionState.CONVERGED and not row.kind.is_rollback)]
        was_retried = any(service.id in row.services for row in converged)
        if not was_retried and not (has_definition(view, service, definition) and service_health(view, service).converged):
            return failed
    return None


def _definition_in(view: View, revision: Revision, service: str) -> ServiceManifest | None:
    """Return the stored definition that a revision has for the service with this full name, or None."""
    stacks = (row.stack for row in filter(None, map(view.manifests.get, revision.manifests)))
    candidates = ((stack, one) for stack in stacks if service.startswith(stack.name) for one in stack.services)
    return next((one for stack, one in candidates if f"{stack.name}_{one.name}" == service), None)
