"""The problem of a cluster that is running out of room for pushed images."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import ACT, KNOW, ProblemView
from stackd.base.time import Instant
from stackd.engine.state.images.pushed_images import IMAGES_MAX, evictable_images, room_hint
from stackd.engine.state.view import View

LOW_ROOM, URGENT_ROOM = 96, 64
"""Numbers of remaining pushes at which the problem appears, and needs action: about ten and six days of ten builds."""


def pushed_image_problems(view: View, _now: Instant) -> Iterator[ProblemView]:
    """Yield a problem well before a push would be refused."""
    stored = len(view.cluster.images) if view.cluster is not None else 0
    if (free := IMAGES_MAX - stored) > LOW_ROOM or (room := free + len(evictable_images(view))) > LOW_ROOM:
        return
    yield ProblemView(
        level=ACT if room <= URGENT_ROOM else KNOW,
        kind="pushed-images",
        subject="cluster",
        what="the cluster is running out of room for pushed images",
        why=f"it has {stored} of at most {IMAGES_MAX}",
        effect=f"pushes are refused after {room} more" if room else "pushes are refused",
        next=room_hint(view),
        remind_daily=True,
    )
