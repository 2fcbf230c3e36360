"""Refuses a commit whose changes don't fit into one Raft log entry, by trying it on a copy of the state. No I/O."""

from __future__ import annotations

from random import Random

from stackd.base.errors import Refused
from stackd.engine.admit.inputs import DeployCommit
from stackd.engine.forecast import forecast
from stackd.engine.state.store import Store, encode_transaction
from stackd.engine.state.view import View
from stackd.engine.step import step
from stackd.gitops.stack_limit import IN_PARTS
from stackd.manager.deploy.staging import history_inputs, staging_inputs
from stackd.manager.sources.deciding.decision import PreparedDeployment
from stackd.raft.entry import MAX_ENTRY_BYTES, TOO_LARGE

TRIAL_FROM_SERVICES = 1_500
"""Number of changed or removed services from which a commit is tried in a thread first. The writer refuses a smaller one
itself, which takes the event loop less than a second.
"""


def needs_trial(view: View, deployment: PreparedDeployment) -> bool:
    changed = sum(len(stack.services) for stack in deployment.changed)
    removed = sum(1 for stack in deployment.command.prune for _ in view.services_of_stack(stack))
    return changed + removed >= TRIAL_FROM_SERVICES


def try_deployment(copy: Store, deployment: PreparedDeployment) -> None:
    """Raise Refused if a deployment is too large. `copy` changes."""
    for piece in (*staging_inputs(deployment.prepared, copy.view), *history_inputs(deployment.changed, copy.view)):
        forecast(copy, (piece,), copy.view.now, ahead=False)
    check_commit_size(copy, deployment.command, IN_PARTS)


def check_commit_size(store: Store, command: DeployCommit, hint: str) -> None:
    """Raise Refused if a command is too large. `store` has its contents, and stays as it is."""
    transaction = step(store.view, (command,), store.view.now, Random(0)).transaction
    size = 0 if transaction is None else len(encode_transaction(transaction))
    if size > MAX_ENTRY_BYTES:
        message = f"the changes are too large for one commit: they take {size} bytes, and the limit is {MAX_ENTRY_BYTES}"
        raise Refused(TOO_LARGE, message, hint=hint)
