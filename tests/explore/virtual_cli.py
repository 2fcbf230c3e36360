"""Runs the real `stackd` command against a simulated manager, in virtual time.

The command's code blocks, so it runs in a greenlet that hands each wait to the event loop. A thread wouldn't survive `fork`.
"""

import asyncio
import io
import sys
from types import SimpleNamespace

from greenlet import getcurrent, greenlet

from stackd.api.control.service import WATCH
from stackd.cli import main
from stackd.cli.core.invocation import Invocation
from tests.support.simulator.loop import VirtualClock

for _name in ("approve", "rollback", "service", "stop", "sync"):
    main.cli.get_command(None, _name)  # commands are imported lazily, which each forked process would repeat


def _block_on(awaitable):
    return getcurrent().parent.switch(awaitable)


class _Daemon:
    """A blocking client of `manager`, which has asynchronous `call` and `stream` methods."""

    def __init__(self, manager):
        self._manager = manager
        self._streams = []

    def call(self, method, request):
        return _block_on(self._manager.call(method, request))

    def stream(self, method, request):
        self._streams.append(items := self._manager.stream(method, request))
        while (item := _block_on(anext(items, None))) is not None:
            yield item

    def close(self):
        for items in self._streams:
            _block_on(items.aclose())


_TIME = SimpleNamespace(
    monotonic=lambda: asyncio.get_running_loop().time(), sleep=lambda seconds: _block_on(asyncio.sleep(seconds))
)

REPLACEMENTS = {
    "stackd.cli.wait.poll.time": _TIME,
    "stackd.cli.core.reconnect.time": _TIME,
    "stackd.cli.wait.watch._watch_once": lambda client, request, _: client.stream(WATCH, request),
}
"""The command's clock, and the thread that enforces `--timeout`."""


async def run_command(command, manager):
    """Run `command` to its end, and fill in its exit code and output."""
    invocation = Invocation(connect=lambda *_, **__: _Daemon(manager), now=VirtualClock().now, environment={})
    child = greenlet(lambda _: main.run(command.arguments, invocation))
    output = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
    resume, value, streams = child.switch, None, (output, output)
    while True:
        ours, (sys.stdout, sys.stderr) = (sys.stdout, sys.stderr), streams
        try:
            result = resume(value)
        finally:
            streams, (sys.stdout, sys.stderr) = (sys.stdout, sys.stderr), ours
        command.output = output.buffer.getvalue().decode()
        if child.dead:
            command.exit_code = result
            command.ended_at = asyncio.get_running_loop().time()
            return
        try:
            resume, value = child.switch, await result
        except (Exception, asyncio.CancelledError) as error:
            resume, value = child.throw, error
