"""Finds the stacks of a commit that the cluster would refuse, so that the others can be deployed without them.

The engine admits a commit whole or not at all, and doesn't always say which stack is at fault. So the stacks are tried one by
one on a copy of the state.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import Duration
from stackd.engine.admit.inputs import (
    ApproveSource,
    DeployCommit,
    FreeStacks,
    Input,
    PutSource,
    Rejected,
    StageContent,
    SuspendSource,
)
from stackd.engine.forecast import forecast, is_admitted
from stackd.engine.state.store import Store
from stackd.engine.state.values import SYSTEM
from stackd.manager.deploy.staging import PreparedStacks


def approved_copy(store: Store, source: str, commit: str) -> Store:
    """Return a copy of the state in which `source` may deploy `commit`: the commit is approved, and the git source is not
    suspended, paused by a rollback or waiting for promotion. Stacks that another rollback holds stay held.
    """
    copy = store.fork()
    row = copy.view.sources.get(source)
    inputs: list[Input] = [SuspendSource(name=source, principal=SYSTEM, resume=True)]
    if row is not None and row.hold is not None and row.hold.commit == commit:
        inputs.append(FreeStacks(source=source, stacks=(), principal=SYSTEM))
    inputs.append(ApproveSource(name=source, commit=commit, principal=SYSTEM))
    free = [replace(row, after="", after_time_ns=Duration(0))] if row is not None and row.after else []
    forecast(
        copy,
        (*(PutSource(source=one, principal=SYSTEM, with_credentials=True) for one in free), *inputs),
        copy.view.now,
        ahead=False,
    )
    return copy


def refused_stacks(copy: Store, prepared: PreparedStacks, command: DeployCommit) -> dict[str, Rejected]:
    """Return the refusal of each stack in `command` that can't be deployed along with the others. `copy` may change.

    A stack may need the network of a later one, so refused stacks are tried again as long as others succeed.
    """

    def refusal(given: Input) -> Rejected | None:
        (reply,) = forecast(copy, (given,), copy.view.now, ahead=False).replies
        return reply if isinstance(reply, Rejected) else None

    # Staging verifies each digest, which would make a commit to one stack pay for all the others.
    view = copy.view
    specs = tuple(row for row in prepared.specs if row.digest not in view.specs)
    blobs = tuple(row for row in prepared.blobs if row.digest not in view.blobs)
    stage = StageContent(specs=specs, blobs=blobs)
    if is_admitted(copy, (stage, command)):
        return {}
    refusal(stage)
    removals = replace(command, stacks=())  # they free names and ports
    if refusal(removals) is not None and refusal(replace(removals, prune=())) is not None:
        return {}  # no stack is to blame if the source may deploy nothing at all, as while it is suspended
    waiting = command.stacks
    while True:
        refused = {one.name: why for one in waiting if (why := refusal(replace(command, stacks=(one,), prune=()))) is not None}
        if len(refused) in (0, len(waiting)):
            return refused
        waiting = tuple(one for one in waiting if one.name in refused)
