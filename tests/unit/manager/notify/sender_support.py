"""Helpers that `test_sender.py` shares with other tests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.base.errors import Retry, StackdError
from stackd.engine.admit.inputs import ReportNode
from stackd.engine.state.values import NodeState
from stackd.manager.notify.sender import NotificationSender
from stackd.notify.http_post import PostRequest
from stackd.notify.message import Notification
from tests.support.builders.commits import FaultyNode, Repository
from tests.support.builders.live_manager import ANN, NODE, LiveManager, play
from tests.support.simulator.loop import VirtualClock


class Targets:
    """Fake notification targets that record what they receive. Targets in `broken` fail."""

    def __init__(self) -> None:
        self.received: list[tuple[str, str]] = []
        self.news: list[Notification] = []
        self.posts: list[PostRequest] = []
        self.broken: set[str] = set()

    def deliver(self, address: str, source: str, news: tuple[Notification, ...]) -> None:
        if address in self.broken:
            raise StackdError("news.unreachable", "nobody answers", retry=Retry.LATER)
        self.received += [(address, one.what) for one in news]
        self.news += news

    def send(self, post: PostRequest, authority: str) -> None:
        self.posts.append(post)

    def telling(self, manager: LiveManager) -> NotificationSender:
        """Run one pass with a fresh sender, as a new leader would."""
        return NotificationSender(
            manager.writer, manager.key, VirtualClock(), deliver=self.deliver, send=self.send, off_loop=_at_once
        )


async def _at_once(function: Callable[..., Any], *arguments: Any) -> None:
    function(*arguments)


Story = Callable[[LiveManager, Repository, Targets], Awaitable[None]]


def play_with_targets(story: Story) -> None:
    """Run a test with three secrets, each containing its own name as the address or token."""

    async def whole(manager: LiveManager) -> None:
        repository, targets = Repository(manager), Targets()
        await repository.follow()
        for name in ("chat", "phone", "forge"):
            await manager.calls.call(CREATE_SECRET, FileRequest(name=name, data=f"{name}\n".encode()), ANN)
        await story(manager, repository, targets)

    play(whole, FaultyNode())


async def lose_node(manager: LiveManager) -> None:
    await manager.submit(ReportNode(id=NODE, state=NodeState.DOWN, message="heartbeat expired"))
    await asyncio.sleep(15)
