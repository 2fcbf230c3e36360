"""Builders of the requests that entry nodes keep."""

from __future__ import annotations

from typing import Any

from stackd.ingress.requests.records import KeptRequest


def a_request(at: int, stack: str = "shop", **fields: Any) -> KeptRequest:
    """Return a 502 of the stack's service `web`."""
    owner = {"stack": stack, "service": f"{stack}_web", "route": f"{stack}.test"}
    task = {"task": f"{stack}_web.1", "task_id": f"{stack}-task-id", "release": 3}
    asked = {"method": "GET", "host": f"{stack}.test", "path": "/reset/token", "client": "203.0.113.9"}
    answer = {"status": 502, "wait_ms": 5, "total_ms": 5, "sent_bytes": 100, "reason": ""}
    return KeptRequest(**{"at": at} | owner | task | asked | answer | fields)
