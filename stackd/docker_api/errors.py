"""Conversion of stackd's errors to Docker's HTTP status codes and messages."""

from __future__ import annotations

import msgspec

from stackd.base.errors import Forbidden, NotFound, Refused, StackdError, Unavailable
from stackd.http.messages import HttpError

_STATUS = {
    "api.access.denied": 403,
    "deploy.owned": 403,
    "object.exists": 409,
    "service.exists": 409,
    "service.mode": 501,
    "daemon.no_cluster": 503,
    "daemon.not_a_manager": 503,
    "daemon.removed": 503,
    "daemon.in_cluster": 503,
    "daemon.not_locked": 409,
    "security.key.wrong_unlock_key": 401,
    "security.token.bad": 400,
    "cluster.authority.missing": 503,
    "daemon.locked": 503,
}

_NO_MANAGER = "This node is not a swarm manager."
_TEXTS = {
    "daemon.no_cluster": (
        f'{_NO_MANAGER} Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try again.'
    ),
    "daemon.not_a_manager": (
        f"{_NO_MANAGER} Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node "
        "or promote the current node to a manager."
    ),
    "daemon.in_cluster": (
        'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
    ),
}
"""Docker's own error messages by stackd error code, because users and scripts rely on their wording."""

_CONFLICT = "name conflicts with an existing object"

OUT_OF_SEQUENCE = "rpc error: code = Unknown desc = update out of sequence"
"""The message that Docker clients look for to detect a concurrent update."""


def http_error(error: StackdError) -> HttpError:
    """Convert a StackdError to an HttpError. The hint is appended to the message, because Docker's errors have no separate
    field for it.
    """
    if error.code in ("service.stale", "object.stale"):
        return HttpError(500, OUT_OF_SEQUENCE)
    if (known := _TEXTS.get(error.code)) is not None:
        return HttpError(_status_of(error), known)
    if error.code in ("object.exists", "service.exists"):
        return HttpError(_status_of(error), f"{_CONFLICT}: {error.message}")
    hint = (error.hint or "").partition(", or use --override")[0]  # the Docker CLI has no such option
    text = f"{error.message}: {hint}" if hint else error.message
    return HttpError(_status_of(error), text)


def _status_of(error: StackdError) -> int:
    if error.code in _STATUS:
        return _STATUS[error.code]
    match error:
        case NotFound():
            return 404
        case Forbidden():
            return 403
        case Unavailable():
            return 503
        case Refused():
            return 400
        case _:
            return 400 if error.code.startswith("spec.") else 500


def error_body(error: HttpError) -> bytes:
    return msgspec.json.encode({"message": error.text}) + b"\n"
