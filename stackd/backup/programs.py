"""The programs that backups need. Every node reports them, but only one that makes a backup imports `restic`."""

from __future__ import annotations

import shutil

RESTIC = "restic"
SETPRIV = "setpriv"
"""Makes restic exit with the daemon."""


def is_installed() -> bool:
    """Return True if this host has the programs needed for backups."""
    return all(map(shutil.which, (RESTIC, SETPRIV)))
