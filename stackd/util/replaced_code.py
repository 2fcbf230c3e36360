"""Finds processes that still run files which an update has replaced, as needrestart does."""

from __future__ import annotations

import os
import re
from pathlib import Path

_DELETED = " (deleted)"
_LIBRARY = re.compile(r" (/(?!memfd:).*\.so[.\d]*) \(deleted\)$", re.MULTILINE)


def find_replaced_code(pid: int) -> str:
    """Return the path of a process's program or of one of its libraries if the file was replaced, or "" if none is known."""
    try:
        program, mappings = os.readlink(f"/proc/{pid}/exe"), Path(f"/proc/{pid}/maps").read_text(errors="replace")
    except OSError:
        return ""
    if program.endswith(_DELETED):
        return program.removesuffix(_DELETED)
    return found[1] if (found := _LIBRARY.search(mappings)) else ""
