"""The view of a mirror, which keeps volumes on two nodes."""

from __future__ import annotations

import enum

from stackd.api.views.base import View


class MirrorState(enum.StrEnum):
    """The states that docs/specification/mirrors.md describes."""

    CREATING = "creating"
    CATCHING_UP = "catching-up"
    WHOLE = "whole"
    SWITCHING = "switching"
    ALONE = "alone"
    WAITING = "waiting"
    ENDING = "ending"
    ENDED = "ended"


class MirrorView(View, frozen=True, kw_only=True):
    """A mirror. `state` is a `MirrorState`, `message` explains it, and `choices` are the ways to end a fault, with their risks.

    - `primary`, `secondary`: the host names of the node that serves, and of the one with the second copy, or "".
    - `synced_percent`: the progress while it is catching up.
    - `size_bytes`: its present size. `wanted_bytes` is larger while it grows.
    - `since`: the time since which it hasn't had two current copies. `is_planned` means that no failure has caused this.
    - `has_fault`: the state lasts until a node is back, or a user acts.
    - `can_switch`: a drain of the primary would switch it over, at once or when it has caught up.
    - `left_on`: the nodes that keep a copy which the mirror no longer uses.
    """

    id: str
    state: str
    volumes: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    stack: str = ""
    primary: str = ""
    primary_id: str = ""
    secondary: str = ""
    secondary_id: str = ""
    synced_percent: int = 0
    size_bytes: int = 0
    wanted_bytes: int = 0
    used_bytes: int = 0
    since: str | None = None
    is_planned: bool = False
    has_fault: bool = False
    can_switch: bool = False
    message: str = ""
    choices: tuple[str, ...] = ()
    left_on: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return ", ".join(self.volumes)

    @property
    def used_percent(self) -> int:
        return 100 * self.used_bytes // max(1, self.size_bytes)

    @property
    def progress(self) -> str:
        """Return the state in words, such as "catching up (40%)"."""
        return f"catching up ({self.synced_percent}%)" if self.state == MirrorState.CATCHING_UP else self.state


def kernel_hint(node: str, release: str) -> str:
    """Return the remedy for a kernel that lacks DRBD."""
    return f"on Ubuntu, run `apt-get install linux-modules-extra-{release}` on {node}; elsewhere, remove that kernel"
