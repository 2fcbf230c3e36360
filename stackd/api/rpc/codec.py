"""Transport-independent wire encoding of requests, responses and errors.

Payloads are MessagePack, encoded by msgspec. Control messages are maps, so that either side may be newer, and records are
arrays. An error is sent as a `Failure` and raised on the other side as the same class.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Any

import msgspec

from stackd.api.rpc.method import Message
from stackd.base.errors import NotFound, Position, Refused, StackdError, Unavailable
from stackd.base.truncation import truncate_middle

CONTROL_SERVICE = "stackd.v1.Control"
DISPATCHER_SERVICE = "stackd.v1.Dispatcher"

MANAGERS_KEY = "stackd-managers-bin"
"""Trailing metadata of a manager's successful response: the addresses of all managers, separated by spaces."""

VERSION_KEY = "stackd-version"
"""Metadata of a client's call: the version of its stackd."""

FAILURE_KEY = "stackd-failure-bin"
"""Key of the gRPC trailing metadata that carries an encoded error. gRPC allows binary values only under keys that end in
`-bin`.
"""

MAX_MESSAGE_BYTES = 32 * 1024 * 1024
"""Maximum RPC message size. It fits all stacks and configs deployed from one git repository; larger messages are rejected
early.
"""

TEXT_LIMIT = 2000
"""Maximum length of an error's message and hint. Failures are sent in metadata, which HTTP/2 peers limit to 8 KiB."""


class Failure(Message, frozen=True, kw_only=True):
    """The wire form of a StackdError. `kind` is its class: error | refused | not_found | unavailable. `file`, `line` and
    `column` give its position, if any.
    """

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


def encode_request(request: object) -> bytes:
    """Encode a request that may hold a user's input. Raises StackdError if it has a value that no message can represent."""
    try:
        return encode(request)
    except OverflowError:
        raise StackdError("spec.value.range", "the request has a number that does not fit in 64 bits") from None
    except UnicodeError:
        raise StackdError("spec.value.form", "the request has text that is not valid UTF-8") from None


@cache
def _decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(kind)


def decode(data: bytes, kind: Any) -> Any:
    """Decode a message of type `kind`. Raises StackdError("api.message.malformed") if `data` is invalid."""
    try:
        return _decoder(kind).decode(data)
    except msgspec.DecodeError as exc:
        raise StackdError("api.message.malformed", f"cannot decode the message: {exc}") from exc


def failure_of(error: StackdError) -> Failure:
    """Convert an error to its wire form."""
    kind = next(name for name, cls in _KINDS.items() if isinstance(error, cls))
    position = error.position or Position("")
    return Failure(
        kind=kind,
        code=error.code,
        message=truncate_middle(error.message, TEXT_LIMIT),
        hint=truncate_middle(error.hint or "", TEXT_LIMIT),
        file=position.file[:TEXT_LIMIT],
        line=position.line,
        column=position.column,
    )


def error_in(metadata: Iterable[tuple[str, Any]] | None) -> StackdError | None:
    """Return the remote error in gRPC trailing metadata, or None if there is none."""
    for key, value in metadata or ():
        if key == FAILURE_KEY:
            return error_of(decode(value, Failure))
    return None


def error_of(failure: Failure) -> StackdError:
    """Convert an error received over RPC back to an exception of its original class. An unknown class becomes a plain
    StackdError.
    """
    kind = _KINDS.get(failure.kind, StackdError)
    error = kind(failure.code, failure.message, hint=failure.hint or None)
    if failure.file:
        error.position = Position(failure.file, failure.line, failure.column)
    return error
