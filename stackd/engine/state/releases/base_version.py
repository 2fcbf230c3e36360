"""A fingerprint of the desired state, which lets a client apply a plan only if nothing has changed since planning."""

from __future__ import annotations

import hashlib

from stackd.base.records import encode
from stackd.engine.state.view import View

_BYTES = 6
"""Number of SHA-256 bytes in the numeric fingerprint of the desired state, few enough for every JSON parser to represent the
number exactly.
"""


def base_version(view: View) -> int:
    """Return a fingerprint that changes whenever a service or stack is changed or removed, but not on status reports.

    It is never 0, which in a request means that any state is acceptable.
    """
    versions = sorted((row.key, row.version) for row in view.services.values() if not row.removing and row.one_off is None)
    versions += sorted((row.key, row.version) for row in view.stacks.values())
    return int.from_bytes(hashlib.sha256(encode(versions)).digest()[:_BYTES], "big") | 1
