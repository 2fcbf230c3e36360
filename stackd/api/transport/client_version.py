"""A daemon's check of the version of the client that calls it (`base.versions`)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from stackd import __version__
from stackd.api.rpc import codec
from stackd.api.rpc.method import AnyMethod
from stackd.base.errors import Refused
from stackd.base.previous_release import REQUEST_MARKS
from stackd.base.versions import describe_outdated, is_supported

_decode_keys = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


def check_client(metadata: Iterable[tuple[str, Any]] | None, method: AnyMethod, payload: bytes) -> None:
    """Raise Refused("api.version.outdated") if a call comes from a client before the previous release."""
    version = dict(metadata or ()).get(codec.VERSION_KEY, "")
    is_current = is_supported(version) if version else not _lacks_mark(method, payload)
    if not is_current:
        hint = f"install stackd {__version__} on this computer"
        raise Refused("api.version.outdated", describe_outdated("this command", version), hint=hint)


def _lacks_mark(method: AnyMethod, payload: bytes) -> bool:
    """Return True if a request lacks a key that the previous release always sends."""
    mark = REQUEST_MARKS.get(method.request.__name__)
    if mark is None:
        return False
    try:
        return mark not in _decode_keys(payload)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return False  # the router reports a malformed request
