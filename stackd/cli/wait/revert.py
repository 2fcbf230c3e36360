"""Follows the automatic revert of a failed deployment, and finds out what is left of it, for the waiting command's error."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import NamedTuple

from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import HISTORY, SERVICES, HistoryRequest, ListRequest
from stackd.api.views import ServiceResultView, ServiceView
from stackd.base.errors import StackdError
from stackd.base.time import Duration
from stackd.cli.core.errors import RolledBack, RolloutError
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.poll import POLL_INTERVAL_SECONDS, poll_until, polls
from stackd.cli.wait.results import verdicts
from stackd.cli.wait.service_results import add_service_results
from stackd.cli.wait.verdict import RolloutExpectation, ServiceVerdict
from stackd.cli.wait.waiter import Report

REVERT_SECONDS = 3.0
"""Maximum time to wait for a failed deployment to be reverted to the previous version, if there is one."""

_COMMIT = 12

IsOurs = Callable[[RevisionView], bool]
"""Selects a command's deployment in the history. The latest match counts."""


class OwnRevision(NamedTuple):
    """A command's deployment. `reverts` is True if the command knows that a failure reverts it, which an older manager's
    history doesn't say. `source`, if known, limits the history that is polled.
    """

    is_ours: IsOurs
    reverts: bool = False
    source: str = ""


class FailedDeployment(NamedTuple):
    """The history's record of a failed deployment, and that of its automatic revert."""

    failed: RevisionView
    revert: RevisionView | None
    is_resumed: bool = False
    """A retry has taken the deployment up again while the command was waiting for its revert."""

    @property
    def is_reverting(self) -> bool:
        return self.revert is not None and (self.revert.result == "rolling" or self.revert.may_reinstate)


def running_deployments(daemon: Daemon, services: Sequence[ServiceView]) -> OwnRevision | None:
    """Select the deployments that are under way in the stacks of `services`, for a command that has started none itself."""
    stacks = {service.stack for service in services}
    try:
        history = daemon.call(HISTORY, HistoryRequest()).items
    except StackdError:
        return None
    running = {row.id for row in history if row.result == "rolling" and not stacks.isdisjoint(row.changed or ())}
    if not running:
        return None
    return OwnRevision(lambda revision: revision.id in running and revision.result in ("failed", "rolled_back"))


def find_failure(daemon: Daemon, deployment: OwnRevision | None) -> FailedDeployment | None:
    """Look up a failed deployment, and give the cluster REVERT_SECONDS to begin a revert that is due."""
    if deployment is None:
        return None
    records = _try_to_find(daemon, deployment)
    if records is None:
        return None
    if records.revert is None and (deployment.reverts or records.failed.may_revert):
        find = partial(_find_revert_or_retry, daemon, deployment, records.failed)
        return poll_until(find, REVERT_SECONDS, POLL_INTERVAL_SECONDS) or records
    return records


def revert_reports(
    daemon: Daemon, records: FailedDeployment, timeout: Duration, earlier: Sequence[ServiceVerdict] = ()
) -> Generator[Report, None, FailedDeployment]:
    """Report the progress of a revert until it ends, stalls or the time is up, and return the latest records. The services
    that it doesn't change keep their `earlier` verdicts.

    A revert that has already ended gets one report, because the deployment's last lines would otherwise stand.
    """
    if records.revert is None:
        return records
    reverted = frozenset(change.service for change in records.revert.changes)
    failed_id = records.failed.id
    followed = records.revert.id
    deployment = OwnRevision(lambda revision: revision.id == failed_id, source=records.failed.source)
    names = {*reverted, *(verdict.name for verdict in earlier)}

    def list_services() -> tuple[ServiceView, ...]:
        return _try_to_list(daemon, tuple(sorted(names)))

    for listed in polls(list_services, timeout):
        latest = _try_to_find(daemon, deployment)
        if latest is None or latest.revert is None:
            break
        is_corrected = latest.revert.id != followed
        followed = latest.revert.id
        records = latest
        reverted |= {change.service for change in latest.revert.changes}
        names.update(reverted)
        services = listed
        if latest.revert.result != "rolling":  # it may have ended after the listing, and the last report must show that
            services = list_services() or listed
        others = [verdict for verdict in earlier if verdict.name not in reverted]
        yield _progress(services, reverted, others, latest.failed)
        if is_corrected or latest.revert.may_reinstate:
            continue
        is_returning = any(_will_end(service) for service in services if service.name in reverted)
        if latest.revert.result != "rolling" or not is_returning:
            break
    return records


def final_error(error: RolloutError, records: FailedDeployment | None, results: Sequence[ServiceResultView]) -> RolloutError:
    """Return RolledBack if the failed deployment is reverted, and otherwise `error`. Either says what is left of it."""
    if records is None:
        add_service_results(error, results)
        return error
    if records.revert is not None:
        error = _revert_error(records.failed, records.revert)
    add_unfinished_revert(error, records)
    add_service_results(error, results, records.failed.remains)
    return error


def refresh_records(daemon: Daemon, records: FailedDeployment) -> FailedDeployment:
    return _try_to_find(daemon, OwnRevision(lambda revision: revision.id == records.failed.id)) or records


def add_unfinished_revert(error: RolloutError, records: FailedDeployment) -> None:
    """Say in an error that the previous version isn't back, if that is so."""
    if records.revert is None:
        return
    if records.revert.result == "rolling":
        error.message += "; the revert is not complete yet"
    elif records.revert.result == "failed":
        error.message += f"; the revert failed too: {records.revert.message}"


def _try_to_list(daemon: Daemon, names: tuple[str, ...]) -> tuple[ServiceView, ...]:
    try:
        return daemon.call(SERVICES, ListRequest(names=names)).items
    except StackdError:
        return ()


def _will_end(service: ServiceView) -> bool:
    """Return True if a service's change is under way, and gets a result without a user's action."""
    outcome = service.outcome
    return outcome is not None and outcome.state == "rolling" and outcome.has_deadline and not service.stopped


def _progress(
    services: Sequence[ServiceView], reverted: frozenset[str], others: Sequence[ServiceVerdict], failed: RevisionView
) -> Report:
    versions = {service.name: service.spec_version for service in services if service.name in reverted}
    staying = {name for remains in failed.remains for name in remains.services}
    expectation = RolloutExpectation(tuple(versions), submissions=versions, undone=reverted - staying)
    return Report.of_services(services, (*verdicts(services, expectation), *others))


def _try_to_find(daemon: Daemon, deployment: OwnRevision) -> FailedDeployment | None:
    try:
        return _find_records(daemon, deployment)
    except StackdError:
        return None  # the failure is known, and matters more than a history that can't be read


def _find_revert_or_retry(daemon: Daemon, deployment: OwnRevision, failed: RevisionView) -> FailedDeployment | None:
    def is_ours(revision: RevisionView) -> bool:
        return revision.id == failed.id or deployment.is_ours(revision)  # the latter may match only failures

    records = _try_to_find(daemon, deployment._replace(is_ours=is_ours))
    if records is None:
        return None
    if records.revert is not None:
        return records
    if failed.result == "failed" and records.failed.result == "rolling":
        return records._replace(is_resumed=True)
    return None


def _find_records(daemon: Daemon, deployment: OwnRevision) -> FailedDeployment | None:
    """Find the latest record of a deployment in the history, and that of its automatic revert."""
    revisions = daemon.call(HISTORY, HistoryRequest(source=deployment.source)).items
    for position, failed in enumerate(revisions):
        if deployment.is_ours(failed) and not failed.back_from:
            automatic = (later for later in revisions[:position] if later.principal.startswith("system:"))
            return FailedDeployment(failed, next((later for later in automatic if later.back_from == failed.commit), None))
    return None


def _revert_error(failed: RevisionView, revert: RevisionView) -> RolledBack:
    stacks = revert.changed or ()
    summary = "reverted to the previous version"
    if failed.source and stacks:
        summary = f"source {failed.source}: {', '.join(stacks)} {'was' if len(stacks) == 1 else 'were'} reverted"
    elif failed.source:
        summary = f"source {failed.source} was reverted to {revert.commit[:_COMMIT]}"
    if any(remains.services for remains in failed.remains):
        summary += " in part"
    error = RolledBack("rollout.rolled_back", f"{summary}: {failed.message}", hint="deploy a fixed version")
    error.more_about = next(iter(stacks), "")
    if failed.snapshots:
        target = stacks[0] if len(stacks) == 1 else revert.id
        error.add_note(f"to undo its changes to the data too, run `stackd rollback {target} --with-data`")
    error.evidence = failed.evidence
    return error
