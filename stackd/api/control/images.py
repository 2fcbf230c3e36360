"""The calls of the Control service about images that the cluster has itself. Their archives travel as contents
(`api.content`)."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class PushedImageView(View, frozen=True, kw_only=True):
    """An image that every node can have. `size_bytes` is that of its archive."""

    name: str
    size_bytes: int
    pushed_at: str | None


class PushedImages(Message, frozen=True, kw_only=True):
    items: tuple[PushedImageView, ...]


class PushImagesRequest(Message, frozen=True, kw_only=True):
    """Let every node have the images in an archive, which was sent as this content. `name` is for one that the archive gives
    none."""

    content: str
    name: str = ""


class UnpushImageRequest(Message, frozen=True, kw_only=True):
    """Keep an image no longer. Nodes that have it can still run it."""

    name: str


PUSHED_IMAGES = Unary("Control.PushedImages", Empty, PushedImages, needs=UserRole.VIEWER)
PUSH_IMAGES = Unary("Control.PushImages", PushImagesRequest, PushedImages, needs=UserRole.DEPLOYER, timeout_seconds=3600.0)
UNPUSH_IMAGE = Unary("Control.UnpushImage", UnpushImageRequest, Empty, needs=UserRole.DEPLOYER)

PUSHING_METHODS = methods_in(globals())
