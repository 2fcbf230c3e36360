"""RPC methods for images that users upload directly to the cluster, without a registry. The image archives themselves are
transferred by `api.content`.
"""

from __future__ import annotations

from typing import Literal

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_ON_ADMISSION, FILTERED
from stackd.api.views import View
from stackd.engine.state.values import UserRole

ImageUse = Literal["running", "waiting", "rollback", "history", "unused"]
"""The strongest reason to keep an image: a service has it, it waits to be deployed, the next rollbacks need it, or an older
release has it.
"""


class PushedImageView(View, frozen=True, kw_only=True):
    """An image pushed to the cluster and available to every node. `size_bytes` is the size of its archive. `is_lost` means that
    the cluster was restored since, and no longer has the archive. Only a built image has a `commit`. `use` is an
    `ImageUse`.
    """

    name: str
    size_bytes: int
    pushed_at: str | None
    is_lost: bool = False
    commit: str = ""
    use: str = ""


class PushedImages(Message, frozen=True, kw_only=True):
    """Pushed images."""

    items: tuple[PushedImageView, ...]


class PushImagesRequest(Message, frozen=True, kw_only=True):
    """Request to make the images in an uploaded archive available to every node. `content` is the digest of the archive or
    of its layout. `name` is used for an image that the archive doesn't name.
    """

    content: str
    name: str = ""


class UnpushImageRequest(Message, frozen=True, kw_only=True):
    """Request to remove a pushed image from the cluster. Nodes that already have the image can still run it."""

    name: str


PUSHED_IMAGES = Unary("Control.PushedImages", Empty, PushedImages, needs=UserRole.VIEWER, scope=FILTERED)
PUSH_IMAGES = Unary(
    "Control.PushImages",
    PushImagesRequest,
    PushedImages,
    needs=UserRole.DEPLOYER,
    timeout_seconds=3600.0,
    scope=CHECKED_ON_ADMISSION,
)
UNPUSH_IMAGE = Unary("Control.UnpushImage", UnpushImageRequest, Empty, needs=UserRole.DEPLOYER, scope=CHECKED_ON_ADMISSION)

PUSHED_IMAGE_METHODS = methods_in(globals())
