"""Exec sessions on one node, multiplexed on its agent session.

Both directions are flow-controlled: output and input may each be at most `COMMAND_WINDOW` bytes ahead of their reader.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable

import msgspec

from stackd.api.agent.exec import COMMAND_WINDOW, CommandInput, CommandOutput, CommandRequest
from stackd.base.errors import StackdError
from stackd.manager.dispatcher.requests import PendingRequest, RequestTable

ExecStream = PendingRequest[CommandOutput]


class ExecStreams(RequestTable[CommandOutput]):
    """The exec sessions on one node. `request` queues a message for the agent."""

    def __init__(self, request: Callable[[CommandRequest | CommandInput], None]) -> None:
        super().__init__("manager.command.lost", COMMAND_WINDOW)
        self._request = request

    def begin(self, request: CommandRequest) -> ExecStream:
        """Start a command on the node."""
        command = self.open()
        self._request(msgspec.structs.replace(request, number=command.number))
        return command

    async def output(self, command: ExecStream) -> AsyncGenerator[CommandOutput]:
        """Yield a command's output. The last message has the exit status. Raises Unavailable if the node disconnects."""
        while True:
            message = await command.receive()
            yield message
            if message.is_over:
                return
            command.inbound.grant(len(message.data))
            self._request(CommandInput(number=command.number, more=len(message.data)))

    async def send(self, command: ExecStream, message: CommandInput) -> None:
        """Send stdin data or a new terminal size to a command that runs in a task. Return when flow control allows more input,
        or the command has ended.
        """
        command.outbound.spend(len(message.data))
        self._request(msgspec.structs.replace(message, number=command.number))
        await command.outbound.wait()

    def end(self, command: ExecStream) -> None:
        """Close an exec session, and cancel its command if it is still running."""
        if self.close(command.number):
            self._request(CommandInput(number=command.number, cancel=True))

    def on_message(self, message: CommandOutput) -> None:
        """Route command output from the agent to its exec session. Raises StackdError if the agent sends more than flow control
        allows.
        """
        if command := self._pending.get(message.number):
            command.outbound.grant(message.taken)
            if not command.inbound.spend(len(message.data)):
                raise StackdError("manager.session.flood", "the agent sent more command output than it was granted")
            if message.is_over or message.data:
                self.deliver(message.number, message, is_last=message.is_over)
