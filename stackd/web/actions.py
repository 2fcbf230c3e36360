"""The actions available in the dashboard. Each maps to an RPC that the CLI also uses."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import (
    PAUSE,
    ROLLBACK,
    SCALE,
    SYNC,
    UPDATE,
    NameRequest,
    PauseRequest,
    ScaleRequest,
    SyncRequest,
    UpdateRequest,
)
from stackd.api.control.sources import APPROVE_SOURCE, RESUME_SOURCE, ApproveSourceRequest, ResumeSourceRequest
from stackd.api.rpc.method import Unary
from stackd.engine.state.values import Availability


class About(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of a dashboard action: the target service, source, commit or node, and a numeric value."""

    service: str = ""
    source: str = ""
    commit: str = ""
    node: str = ""
    value: int = 0


DEEDS: Mapping[str, Callable[[About], tuple[Unary[Any, Any], Any]]] = {
    "sync": lambda about: (SYNC, SyncRequest(source=about.source)),
    "prune": lambda about: (SYNC, SyncRequest(source=about.source, approve_prune=True)),
    "approve": lambda about: (APPROVE_SOURCE, ApproveSourceRequest(name=about.source, commit=about.commit)),
    "follow": lambda about: (RESUME_SOURCE, ResumeSourceRequest(name=about.source)),
    "revision": lambda about: (ROLLBACK_REVISION, RollbackRevisionRequest(revision=about.commit, source=about.source)),
    "rollback": lambda about: (ROLLBACK, NameRequest(name=about.service, override=True)),
    "restart": lambda about: (UPDATE, UpdateRequest(name=about.service, force=True, override=True)),
    "scale": lambda about: (SCALE, ScaleRequest(name=about.service, replicas=about.value, override=True)),
    "pause": lambda about: (PAUSE, PauseRequest(name=about.service)),
    "resume": lambda about: (PAUSE, PauseRequest(name=about.service, resume=True)),
    "drain": lambda about: (UPDATE_NODE, UpdateNodeRequest(name=about.node, availability=Availability.DRAIN)),
    "activate": lambda about: (UPDATE_NODE, UpdateNodeRequest(name=about.node, availability=Availability.ACTIVE)),
}
"""For each dashboard action name, a function that builds the RPC method and request."""
