"""How requests, responses and errors are written for the wire. Knows no transport.

Payloads are MessagePack made by msgspec: control messages as maps, so that either side may be newer, records as arrays.
An error travels as a `Failure` and comes out on the other side as the class it was.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Any

import msgspec

from stackd.api.rpc.method import Message
from stackd.base.errors import NotFound, Position, Refused, StackdError, Unavailable
from stackd.base.texts import both_ends

CONTROL_SERVICE = "stackd.v1.Control"
DISPATCHER_SERVICE = "stackd.v1.Dispatcher"

FAILURE_KEY = "stackd-failure-bin"
"""Trailing metadata under which a `Failure` travels; gRPC carries bytes only under names that end like this."""

MAX_MESSAGE_BYTES = 32 * 1024 * 1024
"""The largest message on the wire: a whole source of stacks with their configs fits; anything larger is refused early."""

TEXT_LIMIT = 2000
"""Characters kept of an error's message and hint: failures travel in metadata, which HTTP/2 peers limit to 8 KiB."""


class Failure(Message, frozen=True, kw_only=True):
    """A StackdError on the wire. `kind` is the class: error | refused | not_found | unavailable; `file` with `line` and
    `column` is its position, if it has one."""

    kind: str
    code: str
    message: str
    hint: str = ""
    file: str = ""
    line: int = 0
    column: int = 0


_KINDS: dict[str, type[StackdError]] = {
    "refused": Refused,
    "not_found": NotFound,
    "unavailable": Unavailable,
    "error": StackdError,
}

encode = msgspec.msgpack.Encoder().encode


@cache
def _decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(kind)


def decode(data: bytes, kind: Any) -> Any:
    """A message of type `kind`; raises StackdError("api.message.malformed") on anything else."""
    try:
        return _decoder(kind).decode(data)
    except msgspec.DecodeError as exc:
        raise StackdError("api.message.malformed", f"the message can't be understood: {exc}") from exc


def failure_of(error: StackdError) -> Failure:
    """An error as it travels."""
    kind = next(name for name, cls in _KINDS.items() if isinstance(error, cls))
    position = error.position or Position("")
    return Failure(
        kind=kind,
        code=error.code,
        message=both_ends(error.message, TEXT_LIMIT),
        hint=both_ends(error.hint or "", TEXT_LIMIT),
        file=position.file[:TEXT_LIMIT],
        line=position.line,
        column=position.column,
    )


def error_in(metadata: Iterable[tuple[str, Any]] | None) -> StackdError | None:
    """The error that the other side raised, out of trailing metadata; None if it said nothing."""
    for key, value in metadata or ():
        if key == FAILURE_KEY:
            return error_of(decode(value, Failure))
    return None


def error_of(failure: Failure) -> StackdError:
    """The error that the other side raised; a kind this side doesn't know yet is a plain StackdError."""
    kind = _KINDS.get(failure.kind, StackdError)
    error = kind(failure.code, failure.message, hint=failure.hint or None)
    if failure.file:
        error.position = Position(failure.file, failure.line, failure.column)
    return error
