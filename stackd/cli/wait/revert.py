"""Shows the automatic revert that a deployment's ending names, and words the error of a command that has waited for it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from stackd.api.control.revisions import EndingView, RevisionView
from stackd.api.control.service import HISTORY, SERVICES, HistoryRequest, ListRequest
from stackd.api.views import ServiceResultView
from stackd.base.errors import StackdError
from stackd.base.remedies import Remedy, RemedyKind
from stackd.cli.core.errors import RolledBack, RolloutError
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.results import verdicts
from stackd.cli.wait.service_results import add_service_results, fail_if_down
from stackd.cli.wait.verdict import RolloutExpectation, without_superseded
from stackd.cli.wait.waiter import Report

_COMMIT = 12


class FailedDeployment:
    """The history's records of a failed deployment and of its revert, as far as the user may see them."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._failed: RevisionView | None = None
        self._revert: RevisionView | None = None
        self._reverted: set[str] = set()

    def read(self, ending: EndingView) -> None:
        """Fetch the records that `ending` names."""
        if not ending.failed:
            return
        request = HistoryRequest(source=self._failed.source if self._failed is not None else "")
        with suppress(StackdError):  # the failure is known, and matters more than a history that can't be read
            revisions = {revision.id: revision for revision in self._daemon.call(HISTORY, request).items}
            self._failed = revisions.get(ending.failed)
            self._revert = revisions.get(ending.revert)
        if self._revert is not None:
            self._reverted.update(change.service for change in self._revert.changes)

    def report(self, awaited: RolloutExpectation) -> Report:
        """Return the progress of the revert, and of the `awaited` services that it leaves alone."""
        names = tuple(sorted({*self._reverted, *awaited.services, *awaited.gone}))
        services = self._daemon.call(SERVICES, ListRequest(names=names)).items if names else ()
        versions = {service.name: service.spec_version for service in services if service.name in self._reverted}
        returning = RolloutExpectation(
            tuple(versions), submissions=versions, undone=frozenset(self._reverted - self._staying())
        )
        others = (verdict for verdict in verdicts(services, awaited) if verdict.name not in self._reverted)
        return Report.of_services(services, (*verdicts(services, returning), *without_superseded(others)))

    def final_error(self, error: RolloutError, ending: EndingView, results: Sequence[ServiceResultView]) -> RolloutError:
        """Return the error that says what is left of a deployment: RolledBack if it is reverted, and no service is down."""
        if self._failed is not None and self._revert is not None:
            error = self._revert_error(self._failed, self._revert)
        elif ending.revert:
            reverted = RolledBack("rollout.rolled_back", f"reverted: {error.message}", hint=error.hint)
            reverted.problems = error.problems
            reverted.evidence = error.evidence
            error = reverted
        self.add_unfinished_revert(error)
        add_service_results(error, results, self._failed.remains if self._failed is not None else ())
        return fail_if_down(error)

    def add_unfinished_revert(self, error: RolloutError) -> None:
        """Say in an error that the previous version isn't back, if that is so."""
        if self._revert is None:
            return
        if self._revert.result == "rolling":
            error.message += "; the revert is not complete yet"
        elif self._revert.result == "failed":
            error.message += f"; the revert failed too: {self._revert.message}"

    def _staying(self) -> set[str]:
        if self._failed is None:
            return set()
        return {name for remains in self._failed.remains for name in remains.services}

    def _revert_error(self, failed: RevisionView, revert: RevisionView) -> RolledBack:
        stacks = revert.changed or ()
        summary = "reverted to the previous version"
        if failed.source and stacks:
            summary = f"source {failed.source}: {', '.join(stacks)} {'was' if len(stacks) == 1 else 'were'} reverted"
        elif failed.source:
            summary = f"source {failed.source} was reverted to {revert.commit[:_COMMIT]}"
        if self._staying():
            summary += " in part"
        error = RolledBack(
            "rollout.rolled_back", f"{summary}: {failed.message}", hint=failed.fix or Remedy(RemedyKind.DEPLOY).text
        )
        error.more_about = next(iter(stacks), "")
        error.evidence = failed.evidence
        return error
