"""Conversion of stackd's errors to Docker's HTTP status codes and messages."""

from __future__ import annotations

import re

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
    "daemon.excluded": 503,
    "daemon.in_cluster": 503,
    "daemon.not_locked": 409,
    "security.key.wrong_unlock_key": 401,
    "security.key.bad_unlock_key": 400,
    "security.token.bad": 400,
    "security.root.damaged": 400,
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
    "daemon.locked": (
        'Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.'
    ),
    "daemon.not_locked": "swarm is not locked",
    "security.key.wrong_unlock_key": "swarm could not be unlocked: invalid key provided",
}
"""Docker's own error messages by stackd error code, because users and scripts rely on their wording."""

_PREFIXES = {
    "security.token.bad": "invalid join token",
    "security.key.bad_unlock_key": "swarm could not be unlocked: invalid key provided",
    "cluster.token.wrong": "rpc error: code = InvalidArgument desc = A valid join token is necessary to join this cluster",
    "manager.no_leader": "rpc error: code = Unknown desc = The swarm does not have a leader",
    "object.exists": "name conflicts with an existing object",
    "service.exists": "name conflicts with an existing object",
}
"""Docker's own error messages by stackd error code, which stackd's explanation follows."""

_RPC_PREFIX = re.compile(r"^rpc error: code = \w+ desc = ")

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
    if (prefix := _PREFIXES.get(error.code)) is not None:
        return with_explanation(HttpError(_status_of(error), prefix), error)
    return HttpError(_status_of(error), _explanation(error))


def with_explanation(swarm_error: HttpError, error: StackdError) -> HttpError:
    """Return Swarm's error with stackd's message and hint appended."""
    return HttpError(swarm_error.status, f"{swarm_error.text}: {_explanation(error)}")


def _explanation(error: StackdError) -> str:
    hint = (error.hint or "").partition(", or use --override")[0]  # the Docker CLI has no such option
    return f"{error.message}: {hint}" if hint else error.message


def invalid_argument(text: str) -> HttpError:
    return HttpError(400, f"rpc error: code = InvalidArgument desc = {text}")


def failed_precondition(text: str) -> HttpError:
    return HttpError(400, f"rpc error: code = FailedPrecondition desc = {text}")


def already_exists(text: str) -> HttpError:
    return HttpError(409, f"rpc error: code = AlreadyExists desc = {text}")


def unimplemented(text: str) -> HttpError:
    return HttpError(501, f"rpc error: code = Unimplemented desc = {text}")


def without_rpc_prefix(error: HttpError) -> HttpError:
    """Return an error without the gRPC status that Swarm puts before its messages."""
    return HttpError(error.status, _RPC_PREFIX.sub("", error.text))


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
