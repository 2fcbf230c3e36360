"""The Image service, `stackd.v1.Image`: the images on this very machine, over its daemon's unix socket alone.

They are those of a node without an engine; an engine has its own, and its own commands.
"""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in


class LoadImageRequest(Message, frozen=True, kw_only=True):
    """Keep what an archive holds. `file` is a path that the daemon can open; `name` is for an image that has none in there."""

    file: str
    name: str = ""


class PullImageRequest(Message, frozen=True, kw_only=True):
    """Get an image from its registry."""

    image: str


class SaveImageRequest(Message, frozen=True, kw_only=True):
    """Write an image to an archive. `file` is a path that the daemon can open."""

    image: str
    file: str


class RemoveImageRequest(Message, frozen=True, kw_only=True):
    """Forget an image, given by its name or the beginning of its id."""

    image: str


class PruneImagesRequest(Message, frozen=True, kw_only=True):
    """Forget what no task uses. `loaded`: also images from archives, which can't be pulled again."""

    loaded: bool = False


class ImageView(Message, frozen=True, kw_only=True):
    """An image on this node. `digest` is that of its manifest, "" if it was never in a registry; `used_by` are tasks,
    `ended` those that have used it and are still on record."""

    name: str
    id: str
    digest: str = ""
    platform: str = ""
    size_bytes: int = 0
    loaded: bool = False
    used_by: tuple[str, ...] = ()
    used_at: str | None = None
    ended: tuple[str, ...] = ()


class Images(Message, frozen=True, kw_only=True):
    items: tuple[ImageView, ...]


class ImageProgress(Message, frozen=True, kw_only=True):
    """How far it is, or an image that is there now."""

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
