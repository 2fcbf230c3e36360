"""The session with an agent before the previous release, which would ignore rules such as a route's authentication.

It gets no assignments, secrets, networks or routes. Not even an empty set of assignments is sent, since that would stop its
tasks. Its heartbeats are answered, so its fenced tasks keep their lease, and no task is started again elsewhere.

Its reports about tasks are ignored. Without assignments, an agent restarts ended tasks by itself, so a replacement on another
node would run beside them.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.agent.messages import FromManager
from stackd.api.agent.networks import INGRESS_FEATURE
from stackd.ingress.desired_state import NO_INGRESS
from stackd.manager.dispatcher.session import AgentSession


class OutdatedSession(AgentSession):
    """A session that only keeps its node alive, and its certificate valid."""

    def remove_volume(self, name: str) -> None:
        """Leave the volume until the node is upgraded. Each new session repeats the request."""

    def retain_images(self, names: tuple[str, ...]) -> None:
        """Send nothing, as the node is told of no images."""

    def _full_state(self) -> Iterator[FromManager]:
        return self._changes()

    def _changes(self) -> Iterator[FromManager]:
        """Stop the node's proxy, whose routes would miss every new access rule.

        This is repeated after each heartbeat, because an agent without assignments restores its saved routes after a reboot.
        """
        self._touched.clear()
        if INGRESS_FEATURE in self._reports.features():
            yield NO_INGRESS
