"""Messages by which a manager has a node keep, pull and list images."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.ids import TaskId
from stackd.base.records import Pairs, Record
from stackd.engine.state.values import PushedImage

COLLECTS_IMAGES_FEATURE = "collects-images"
"""Node feature: the agent understands `RetainedImages`."""


class RetainedImages(Record, tag="retained-images"):
    """A manager's list of the images that a node must not garbage-collect, because services or rollbacks need them. The names
    are normalized.
    """

    names: tuple[str, ...]


class PrefetchRequest(QueryRequest, tag="pull-image"):
    """Request to pull an image that a task will soon need, unless the node has it."""

    image: str
    platform: str = ""
    pushed: PushedImage | None = None
    """The image, if it comes from the managers and not from a registry."""


class PrefetchResponse(QueryResponse, tag="image-pulled"):
    error: str = ""


class LocalImagesRequest(QueryRequest, tag="local-images"):
    """Request for the images that the node has under `tags`, and for those that `tasks` run."""

    tags: tuple[str, ...]
    tasks: tuple[TaskId, ...] = ()


class LocalImage(Record):
    """The image that a node has under a tag. `is_pulled` is False if it may have been built, loaded or tagged there."""

    tag: str
    id: str
    is_pulled: bool


class LocalImagesReport(QueryResponse, tag="local-images-found"):
    """A node's `images`, and the image ID of each task. What the node lacks, or can't read now, is left out."""

    images: tuple[LocalImage, ...] = ()
    task_images: Pairs = ()
