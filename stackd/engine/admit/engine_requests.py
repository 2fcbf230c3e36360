"""Admission of audit events for requests that a manager passes to its own Docker Engine."""

from __future__ import annotations

from stackd.engine.admit.inputs import Applied, RecordEngineRequest
from stackd.engine.state.draft import Draft

REQUEST_LENGTH = 200
"""Maximum length of a Docker Engine API request as quoted in an audit event. It fits a path with a full container ID."""


def record_engine_request(draft: Draft, given: RecordEngineRequest) -> Applied:
    """Record who sent a request to a node's Docker Engine."""
    message = f"Docker Engine request: {given.request[:REQUEST_LENGTH]}"
    draft.event("node.engine_request", given.node, message, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)
