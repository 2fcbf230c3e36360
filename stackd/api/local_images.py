"""The Image service, `stackd.v1.Image`: the local image store, served only on the daemon's Unix socket.

It is for nodes without a Docker Engine. Docker has its own image store and commands.
"""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in


class LoadImageRequest(Message, frozen=True, kw_only=True):
    """Request to load images from an archive. `file` is a path that the daemon can open. `name` is used for an image that the
    archive doesn't name.
    """

    file: str
    name: str = ""


class PullImageRequest(Message, frozen=True, kw_only=True):
    """Request to pull an image from its registry."""

    image: str


class SaveImageRequest(Message, frozen=True, kw_only=True):
    """Request to save an image to an archive. `file` is a path that the daemon can open."""

    image: str
    file: str


class RemoveImageRequest(Message, frozen=True, kw_only=True):
    """Request to remove an image, given by name or ID prefix."""

    image: str


class PruneImagesRequest(Message, frozen=True, kw_only=True):
    """Request to remove unused images. `loaded` includes images loaded from archives, which can't be pulled again."""

    loaded: bool = False


class ImageView(Message, frozen=True, kw_only=True):
    """An image on this node. `digest` is its manifest digest, or "" if it was never in a registry. `used_by` lists the tasks
    that use it, and `ended` the finished tasks in the history that used it.
    """

    name: str
    id: str
    digest: str = ""
    platform: str = ""
    size_bytes: int = 0
    loaded: bool = False
    used_by: tuple[str, ...] = ()
    used_at: str | None = None
    ended: tuple[str, ...] = ()
    from_cluster: bool = False
    """True for the node's copy of an image that was pushed to the cluster."""


class Images(Message, frozen=True, kw_only=True):
    items: tuple[ImageView, ...]


class ImageProgress(Message, frozen=True, kw_only=True):
    """A progress message, or an image that has become available."""

    message: str = ""
    image: ImageView | None = None


class PrunedImages(Message, frozen=True, kw_only=True):
    images: tuple[str, ...]
    freed_bytes: int


LIST_IMAGES = Unary("Image.List", Empty, Images, local=True)
LOAD_IMAGE = Streaming("Image.Load", LoadImageRequest, ImageProgress, local=True)
PULL_IMAGE = Streaming("Image.Pull", PullImageRequest, ImageProgress, local=True)
SAVE_IMAGE = Streaming("Image.Save", SaveImageRequest, ImageProgress, local=True)
REMOVE_IMAGE = Unary("Image.Remove", RemoveImageRequest, ImageView, local=True)
PRUNE_IMAGES = Unary("Image.Prune", PruneImagesRequest, PrunedImages, local=True)

IMAGE_METHODS = methods_in(globals())
