"""Finds the commit that this copy of stackd was built from.

`git archive` and `setup.py` write it to `stackd/commit.txt`. In a checkout, that file holds git's placeholder. The builds run
this module before stackd is installed, so it imports only the standard library.
"""

from __future__ import annotations

import functools
import re
import subprocess
from pathlib import Path

_ROOT = Path(__file__).parents[2]
_GIT_SECONDS = 5.0


@functools.cache
def build_commit(root: Path = _ROOT) -> str:
    """Return the commit of the package in `root`, with "-dirty" if tracked files were changed, or "" if it is unknown.

    The result is cached, so that a daemon keeps reporting the code that it started with.
    """
    recorded = (root / "stackd/commit.txt").read_text().strip()
    if not recorded.startswith("$"):
        return recorded
    if not (root / ".git").exists():  # git would report an enclosing repository
        return ""
    git = ("git", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "--untracked-files=no")
    try:
        status = subprocess.run(git, cwd=root, capture_output=True, timeout=_GIT_SECONDS, check=True).stdout
    except OSError, subprocess.SubprocessError:
        return ""
    head = re.match(rb"# branch\.oid ([0-9a-f]+)", status)
    is_dirty = any(not line.startswith(b"#") for line in status.splitlines())
    return head[1].decode() + ("-dirty" if is_dirty else "") if head else ""
