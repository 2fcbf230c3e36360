"""The actions available in the dashboard. Each maps to an RPC that the CLI also uses."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.runs import START_RUN, RunRequest
from stackd.api.control.service import (
    PAUSE,
    ROLLBACK,
    SCALE,
    SET_STOPPED,
    SYNC,
    UPDATE,
    NameRequest,
    PauseRequest,
    ScaleRequest,
    SetStoppedRequest,
    SyncRequest,
    UpdateRequest,
)
from stackd.api.control.sources import APPROVE_SOURCE, RESUME_SOURCE, ApproveSourceRequest, ResumeSourceRequest
from stackd.api.rpc.method import Unary
from stackd.engine.state.values import Availability


class ActionParams(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments that the browser sends with a web dashboard action, such as scaling a service or draining a node: the
    service, stack, git source, commit or node to act on, and in `value` the replica count for scaling.
    """

    service: str = ""
    stack: str = ""
    source: str = ""
    commit: str = ""
    node: str = ""
    value: int = 0
    plan: str = ""
    """The digest of the plan that the user has seen, or "" to act without one. A rollback's starts with the ID of the latest
    deployment and a colon, so that the manager can check that too.
    """


def _set_stopped(params: ActionParams, *, stopped: bool) -> SetStoppedRequest:
    if params.stack:
        return SetStoppedRequest(stopped=stopped, stacks=(params.stack,))
    return SetStoppedRequest(stopped=stopped, services=(params.service,))


ACTIONS: Mapping[str, Callable[[ActionParams], tuple[Unary[Any, Any], Any]]] = {
    "sync": lambda params: (SYNC, SyncRequest(source=params.source)),
    "prune": lambda params: (SYNC, SyncRequest(source=params.source, approve_prune=True)),
    "approve": lambda params: (
        APPROVE_SOURCE,
        ApproveSourceRequest(name=params.source, commit=params.commit, plan=params.plan),
    ),
    "follow": lambda params: (RESUME_SOURCE, ResumeSourceRequest(name=params.source)),
    "revision": lambda params: (
        ROLLBACK_REVISION,
        RollbackRevisionRequest(revision=params.commit, source=params.source, latest=params.plan.rpartition(":")[0]),
    ),
    "rollback": lambda params: (ROLLBACK, NameRequest(name=params.service, override=True)),
    "restart": lambda params: (UPDATE, UpdateRequest(name=params.service, force=True, override=True)),
    "run": lambda params: (START_RUN, RunRequest(name=params.service)),
    "stop": lambda params: (SET_STOPPED, _set_stopped(params, stopped=True)),
    "start": lambda params: (SET_STOPPED, _set_stopped(params, stopped=False)),
    "scale": lambda params: (SCALE, ScaleRequest(name=params.service, replicas=params.value, override=True)),
    "pause": lambda params: (PAUSE, PauseRequest(name=params.service)),
    "resume": lambda params: (PAUSE, PauseRequest(name=params.service, resume=True)),
    "drain": lambda params: (UPDATE_NODE, UpdateNodeRequest(name=params.node, availability=Availability.DRAIN)),
    "activate": lambda params: (UPDATE_NODE, UpdateNodeRequest(name=params.node, availability=Availability.ACTIVE)),
}
"""For each dashboard action name, a function that builds the RPC method and request."""
