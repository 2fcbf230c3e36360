"""Decides from a task's files whether its program could be executed, for both executors (design/releases).

The monitor imports this, so it uses only the standard library.
"""

from __future__ import annotations

import os
import stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

MISSING = 0
"""Stands for the mode of a file that doesn't exist."""


def find_program_problem(
    program: str, search_path: str, working_dir: str, mounts: Iterable[str], mode_of: Callable[[str], int | None]
) -> str:
    """Return the reason why a program is sure not to start, or "". `mode_of` returns None if it can't tell.

    The content of `mounts` may change until the start, so a program that may be in one passes.
    """
    directories = [""] if "/" in program else search_path.split(":")
    paths = [os.path.join(working_dir or "/", directory, program) for directory in directories]
    prefixes = tuple(os.path.normpath(target).rstrip("/") + "/" for target in mounts)
    if any(f"{os.path.normpath(path)}/".startswith(prefixes) for path in paths):
        return ""
    problem = "no such file or directory" if "/" in program else "executable file not found in $PATH"
    for path in paths:
        mode = mode_of(path)
        if mode is None or (mode & 0o111 and not stat.S_ISDIR(mode)):
            return ""
        if mode != MISSING:
            problem = "permission denied"
    return problem


def local_mode(path: str) -> int | None:
    """Return the mode of a file in this process's own file system."""
    try:
        return os.stat(path).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return MISSING
    except OSError:
        return None
