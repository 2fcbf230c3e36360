"""Lists a task's processes for `docker top`.

Docker's API lets the caller choose the options of `ps`, which runs as the daemon's user. Whatever they are, the result must
not show the arguments or the environment of a process outside the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from typing import NamedTuple

from stackd.base.errors import TaskFault

_ONE_WORD_COLUMNS = frozenset({"F", "S", "UID", "USER", "PPID", "PGID", "SID", "%CPU", "%MEM", "RSS", "VSZ"})
"""Columns without spaces in their values, which therefore don't shift the columns after them."""


class UnusableOptions(Exception):
    """`ps` has refused the caller's options, or its output doesn't show which rows are the task's."""


class ProcessTable(NamedTuple):
    titles: list[str]
    rows: list[list[str]]


async def list_processes(pids: Collection[int], options: Sequence[str]) -> ProcessTable:
    """Return the rows that `ps` prints for the processes `pids`. Raises UnusableOptions or TaskFault."""
    own = [str(pid) for pid in pids]
    try:
        return await _run_ps("-q", ",".join(own), *options)
    except UnusableOptions:  # -q excludes sorting, trees and other selections
        table = await _run_ps(*options)
    column = table.titles.index("PID")
    renames_columns = any("=" in option.removeprefix("--sort=") for option in options)
    if renames_columns or not _ONE_WORD_COLUMNS.issuperset(table.titles[:column]):
        raise UnusableOptions("to sort or select processes, put the pid column first, and rename no column")
    wanted = set(own)
    return ProcessTable(table.titles, [row for row in table.rows if len(row) > column and row[column] in wanted])


async def _run_ps(*options: str) -> ProcessTable:
    try:
        process = await asyncio.create_subprocess_exec(
            "ps", *options, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
        )
    except FileNotFoundError:
        raise TaskFault("agent.command.refused", "`ps` is not installed on the node") from None
    stdout, stderr = await process.communicate()
    heading, _, body = stdout.decode(errors="replace").partition("\n")
    titles = heading.split()
    if process.returncode or "PID" not in titles:
        reason = stderr.decode(errors="replace").strip().partition("\n")[0]
        raise UnusableOptions(reason or "the output has no PID column")
    last = len(titles) - 1  # the last column, the command, may contain spaces
    rows = [line.split() for line in body.splitlines()]
    return ProcessTable(titles, [[*row[:last], " ".join(row[last:])] for row in rows])
