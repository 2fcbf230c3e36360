"""Takes one input through the steps of admission, and undoes its writes if one of them fails."""

from __future__ import annotations

from functools import partial

from stackd.base.levels import FEATURE_LEVEL, required_level, without_notes
from stackd.engine.admit.audit import audited
from stackd.engine.admit.commands.cluster.cluster_file import (
    configure_cluster,
    record_cluster_changes,
)
from stackd.engine.admit.default_executor import with_default_executors
from stackd.engine.admit.dispatch import apply_as_admin, dispatch
from stackd.engine.admit.inputs import (
    OBSERVATIONS,
    Applied,
    ClusterChanges,
    DeployCommit,
    Input,
    Rejected,
    Reply,
)
from stackd.engine.admit.policy.effects import with_checked_effects
from stackd.engine.admit.policy.mirrors import with_checked_mirrors
from stackd.engine.admit.policy.validation import validate
from stackd.engine.admit.refusal import Refusal
from stackd.engine.admit.unchanged_stacks import effective_deployment
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.faults import describe_fault


def admit(draft: Draft, dirty: Dirty, given: Input) -> Reply:
    """Validate a command or report, write it to the uncommitted cluster state, and mark the affected services for
    reconciliation.

    If it is rejected or raises an internal error, all its writes are rolled back.
    """
    savepoint = draft.savepoint()
    try:
        if not isinstance(given, OBSERVATIONS):
            if not draft.supports(FEATURE_LEVEL):
                _check_feature_level(draft, given)
            if isinstance(given, DeployCommit):
                if given.cluster is not None:
                    return _deploy_with_cluster_file(draft, dirty, given, given.cluster)
                given = effective_deployment(draft, given)
            validate(draft, given)
        return audited(draft, given, lambda: _apply_with_checks(draft, dirty, given))
    except Refusal as refusal:
        draft.rollback(savepoint)
        return refusal.reply
    except Exception as error:  # a failing input must not block the other inputs
        draft.rollback(savepoint)
        fault = describe_fault(error)
        return Rejected(code="engine.fault", message=f"internal error while processing the request: {fault}", fault=fault)


def _deploy_with_cluster_file(draft: Draft, dirty: Dirty, given: DeployCommit, changes: ClusterChanges) -> Applied:
    """Apply a commit's cluster file and then its stacks, which have only the rights of their source."""
    configure_cluster(draft, dirty, given, changes, partial(apply_as_admin, draft, dirty))
    given = effective_deployment(draft, given)
    validate(draft, given)
    return record_cluster_changes(draft, changes, audited(draft, given, lambda: _apply_with_checks(draft, dirty, given)))


def _apply_with_checks(draft: Draft, dirty: Dirty, given: Input) -> Applied:
    def authorized() -> Applied:
        return with_checked_effects(draft, given, lambda: dispatch(draft, dirty, given))

    def checked() -> Applied:
        return with_checked_mirrors(draft, given, authorized)

    return with_default_executors(draft, dirty, given, checked)


def _check_feature_level(draft: Draft, given: Input) -> None:
    """Reject a command that uses a field which some manager's stackd version does not know yet, because the field would be
    silently dropped.
    """
    need = required_level(without_notes(given))
    if not draft.supports(need.level):
        raise Refusal(
            "cluster.upgrading",
            f"{need.field or 'this request'} needs a version of stackd that not every manager has yet",
            "upgrade all managers; `stackd node ls -o wide` shows their versions",
        )
