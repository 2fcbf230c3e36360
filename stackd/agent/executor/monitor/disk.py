"""Detection of disk-full errors, which callers treat as temporary."""

from __future__ import annotations

import errno


def is_disk_full(error: BaseException) -> bool:
    """Return True if the error is caused by a full disk or an exceeded disk quota."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
