"""Runs a tool's command in a process of its own, which can be ended, and whose output can't reach the protocol's stream."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE

from stackd.api.transport.destination import Destination
from stackd.cli.agent_tools.replies import Output, Reply, command_reply, error_reply
from stackd.cli.agent_tools.tools import Logs, Tool, command_line

CALL_SECONDS = 120
CALLS_AT_ONCE = 4

OUTPUT_BYTES = 8 * 1024 * 1024
"""The most that is kept of a command's output before its reply is cut to size."""

_GIT_VARIABLES = {"GIT_OPTIONAL_LOCKS": "0", "GIT_NO_LAZY_FETCH": "1", "GIT_CONFIG_PARAMETERS": "'core.fsmonitor=false'"}
"""They keep git from writing, from fetching, and from running a program that the folder's own settings name."""


class ToolRunner:
    """Runs commands in `folder`, against the one cluster that was selected when the server started."""

    def __init__(self, folder: Path, destination: Destination, environment: Mapping[str, str]) -> None:
        self._folder = folder
        # A context may be a token, which other users could read in the arguments.
        selection = {"STACKD_HOST": destination.host, "STACKD_CONTEXT": destination.context}
        inherited = {name: value for name, value in environment.items() if name not in selection}
        selected = {name: value for name, value in selection.items() if value}
        self._environment = inherited | selected | _GIT_VARIABLES | {"PYTHONIOENCODING": "utf-8"}
        self._room = asyncio.Semaphore(CALLS_AT_ONCE)

    async def run(self, call: Tool) -> Reply:
        if call.reads_files and Path.home().resolve().is_relative_to(self._folder.resolve()):
            message = f"cannot read stack files: the server was started in {self._folder}, which contains your home directory"
            return error_reply("cli.mcp.outside", message, "start `stackd mcp` in the repository")
        is_log = isinstance(call, Logs)
        try:
            async with asyncio.timeout(CALL_SECONDS), self._room:
                output = await self._output_of(command_line(call))
        except TimeoutError:
            return error_reply("cli.mcp.timeout", f"the command did not end within {CALL_SECONDS} seconds", "ask for less")
        if output.dropped_lines and not is_log:
            return error_reply("cli.mcp.too_large", "the result is too large", "ask for one stack or service")
        return await asyncio.to_thread(command_reply, output, is_log=is_log)

    async def _output_of(self, arguments: list[str]) -> Output:
        program = (sys.executable, "-P", "-m", "stackd.cli.agent_tools.confined")  # -P: import nothing from the folder
        child = await asyncio.create_subprocess_exec(
            *program, *arguments, cwd=self._folder, env=self._environment, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
        )
        assert child.stdout is not None
        assert child.stderr is not None
        try:
            (stdout, dropped), (stderr, _) = await asyncio.gather(_read_end(child.stdout), _read_end(child.stderr))
            return Output(await child.wait(), stdout, stderr, dropped)
        finally:
            with suppress(ProcessLookupError):
                child.kill()


async def _read_end(stream: asyncio.StreamReader) -> tuple[bytes, int]:
    """Return the last whole lines of a stream that fit OUTPUT_BYTES, and the number of lines before them."""
    kept, dropped = bytearray(), 0
    is_within_line = False
    while chunk := await stream.read(1 << 16):
        kept += chunk
        if (excess := len(kept) - OUTPUT_BYTES) > 0:
            dropped += kept.count(b"\n", 0, excess)
            is_within_line = kept[excess - 1] != ord("\n")
            del kept[:excess]
    if is_within_line:
        return bytes(kept.partition(b"\n")[2]), dropped + 1
    return bytes(kept), dropped
