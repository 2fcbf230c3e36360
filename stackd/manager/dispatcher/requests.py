"""What one node is asked of which it says a single thing, and its answers. It has some seconds for each."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import count
from typing import Generic, TypeVar

from stackd.base.errors import StackdError, Unavailable

A = TypeVar("A")

ANSWER_SECONDS = 5.0


class Questions(Generic[A]):
    """The open questions of one kind in a session."""

    def __init__(self) -> None:
        self._open: dict[int, asyncio.Future[A]] = {}
        self._numbers = count(1)

    async def ask(self, send: Callable[[int], None], seconds: float = ANSWER_SECONDS) -> A:
        """The answer to the question that `send` sends under its number. Raises Unavailable if there is none, and the
        StackdError that the node answers with."""
        number = next(self._numbers)
        answer: asyncio.Future[A] = asyncio.get_running_loop().create_future()
        self._open[number] = answer
        send(number)
        try:
            async with asyncio.timeout(seconds):
                return await answer
        except TimeoutError:
            raise Unavailable("manager.node.silent", "the node does not answer") from None
        finally:
            self._open.pop(number, None)

    def take_in(self, number: int, said: A | StackdError) -> None:
        """Pass on what the node has said, if somebody still waits for it."""
        answer = self._open.pop(number, None)
        if answer is None or answer.done():
            return
        if isinstance(said, StackdError):
            answer.set_exception(said)
        else:
            answer.set_result(said)
