"""Commands that people run in tasks of one node: numbered within its session, as its logs are.

The node may send `COMMAND_WINDOW` bytes ahead of the reader, and gets no more input than that ahead of the command.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from itertools import count

import msgspec

from stackd.api.agent.messages import COMMAND_WINDOW, CommandInput, CommandOutput, CommandRequest
from stackd.base.errors import StackdError, Unavailable


class OpenCommand:
    """One that runs. `request` sends to the node."""

    def __init__(self, number: int, request: Callable[[CommandInput], None]) -> None:
        self._number = number
        self._request = request
        self._outputs: asyncio.Queue[CommandOutput | Unavailable] = asyncio.Queue()
        self._under_way = 0
        self._taken = asyncio.Event()
        self._ahead = 0
        self._is_over = False

    async def output(self) -> AsyncGenerator[CommandOutput, None]:
        """What comes of it; the last one says how it has ended. Raises Unavailable if the node is lost."""
        while True:
            found = await self._outputs.get()
            if isinstance(found, Unavailable):
                raise found
            yield found
            if found.is_over:
                return
            self._ahead -= len(found.data)
            self._request(CommandInput(number=self._number, more=len(found.data)))

    async def send(self, message: CommandInput) -> None:
        """Give it input, or its terminal another size. Returns when there is room for more, or it is over."""
        self._under_way += len(message.data)
        self._request(msgspec.structs.replace(message, number=self._number))
        while self._under_way > COMMAND_WINDOW and not self._is_over:
            self._taken.clear()
            await self._taken.wait()

    def take_in(self, message: CommandOutput | Unavailable) -> None:
        """What the node has sent, or that it is lost."""
        if isinstance(message, CommandOutput):
            self._under_way -= message.taken
            self._ahead += len(message.data)
            if self._ahead > COMMAND_WINDOW:
                raise StackdError("manager.session.flood", "the agent sends more of a command's output than it was granted")
        self._is_over = isinstance(message, Unavailable) or message.is_over
        self._taken.set()
        if self._is_over or (isinstance(message, CommandOutput) and message.data):
            self._outputs.put_nowait(message)


class Commands:
    """The commands of a session; `request` sends to the node."""

    def __init__(self, request: Callable[[CommandRequest | CommandInput], None]) -> None:
        self._request = request
        self._open: dict[int, OpenCommand] = {}
        self._numbers = count(1)

    def begin(self, wanted: CommandRequest) -> tuple[int, OpenCommand]:
        """Have the node run this."""
        number = next(self._numbers)
        found = self._open[number] = OpenCommand(number, self._request)
        self._request(msgspec.structs.replace(wanted, number=number))
        return number, found

    def end(self, number: int) -> None:
        """Nobody wants it any more."""
        if self._open.pop(number, None) is not None:
            self._request(CommandInput(number=number, cancel=True))

    def take_in(self, message: CommandOutput) -> None:
        found = self._open.get(message.number)
        if found is None:
            return
        if message.is_over:
            del self._open[message.number]
        found.take_in(message)

    def break_off(self) -> None:
        """The node is lost."""
        for found in self._open.values():
            found.take_in(Unavailable("manager.command.lost", "the connection to the node was lost"))
        self._open.clear()
