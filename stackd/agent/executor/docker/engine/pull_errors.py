"""Recognizes the failures of Docker's pulls that may pass, and gives them the errors of stackd's own registry client.

Docker reports a failed pull only as text. An unknown text counts as permanent, so that a mistyped image fails at once.
"""

from __future__ import annotations

import re

from stackd.base.errors import Retry, StackdError
from stackd.images.logins import registry_of
from stackd.images.rate_limit import RateLimitError
from stackd.images.rejected_login import RejectedLoginError

DISK_FULL = re.compile(r"no space left on device|disk quota exceeded")
DENIED = re.compile(r"denied|unauthorized|no basic auth", re.IGNORECASE)
_RATE_LIMITED = re.compile(r"toomanyrequests|429 Too Many Requests")
_UNAVAILABLE = re.compile(
    r"(status|code|HTTP|:) 5\d\d\b|service unavailable|connection (refused|reset|timed out)|no route to host"
    r"|network is unreachable|(i/o|handshake) timeout|(Timeout|deadline) exceeded|(unexpected|:) EOF"
    r"|server misbehaving|temporary failure in name resolution",
    re.IGNORECASE,
)
_LOGIN_REJECTED = re.compile(
    r"unauthorized: |401 Unauthorized|403 Forbidden|authentication required|denied: denied|token (has )?expired"
)
_NO_TAR = re.compile(r"invalid tar header|processing tar file.*: unexpected EOF")
"""The second text is for a layer that is shorter than a header."""
_FIRST_API_WITH_ZSTD = (1, 42)
"""The API version of Docker Engine 23."""


def explain_pull_error(message: str, api_version: str) -> str:
    """Return Docker's `message`, with its likely cause if that is the engine's age. Managers match the text for a hint."""
    if _NO_TAR.search(message) and tuple(map(int, api_version.split("."))) < _FIRST_API_WITH_ZSTD:
        return f"the image probably has zstd layers, which need Docker Engine 23 or later: {message}"
    return message


def transient_pull_error(image: str, message: str, *, has_login: bool) -> StackdError | None:
    """Return the error for Docker's `message` if waiting or a new login may help, otherwise None."""
    if _RATE_LIMITED.search(message):
        return RateLimitError(registry_of(image), message)
    described = f"cannot pull {image.partition('@')[0]}: {message}"
    if DISK_FULL.search(message):
        return StackdError("image.no_room", described, retry=Retry.LATER)
    if has_login and _LOGIN_REJECTED.search(message):
        return RejectedLoginError(registry_of(image), described)
    if _UNAVAILABLE.search(message):
        return StackdError("image.registry.unreachable", described, retry=Retry.LATER)
    return None
