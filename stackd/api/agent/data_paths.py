"""Messages by which a manager learns, before a deployment, what the paths of a service would lead to (design/volumes)."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.ids import NodeId
from stackd.base.records import Record
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.values import PushedImage
from stackd.images.model import ImageSettings
from stackd.spec.stack import ContainerSpec, Mount

COMPARES_IMAGES_FEATURE = SPEC_FEATURES[14]
"""Feature flag of the nodes that answer a `ChangedFilesRequest`."""

IMAGE_SECONDS = 20.0
"""Time that a node may take to get an image. The whole call of `stackd sync` or `stackd apply` has a minute."""


class ImageSettingsRequest(QueryRequest, tag="image-settings"):
    """Request for the settings of the image that a container would run. `container` has only the fields that select it.

    `pushed` is the cluster's record of the image, which may not have reached the node yet.
    """

    container: ContainerSpec
    node_id: NodeId
    pushed: PushedImage | None = None
    may_fetch: bool = False


class ImageSettingsReport(QueryResponse, tag="image-settings-found"):
    """The settings of an image, or None if the node can't get them now."""

    settings: ImageSettings | None = None


class ChangedFilesRequest(QueryRequest, tag="changed-files"):
    """Request for the files below `path` that the `new` image adds or changes. Those below the `covered` paths don't count."""

    old: ImageSettingsRequest
    new: ImageSettingsRequest
    path: str
    covered: tuple[str, ...] = ()


class ChangedFilesReport(QueryResponse, tag="changed-files-found"):
    """The `count` of such files, and the `first` one's path. Both are empty if the node can't read the images.

    `is_pending` means that the old image has files there, and that the node still downloads or reads the new one.
    """

    first: str = ""
    count: int = 0
    is_pending: bool = False


class Location(Record):
    """A relative `path` in the volume or host folder `name`."""

    name: str
    path: str = ""


class FilesRequest(QueryRequest, tag="has-files"):
    locations: tuple[Location, ...]


class FilesReport(QueryResponse, tag="has-files-found"):
    """The locations with files and without. Those that the node can't read are in neither list."""

    filled: tuple[Location, ...] = ()
    empty: tuple[Location, ...] = ()
    volumes_directory: str = ""
    absent: tuple[str, ...] = ()
    """The host folders among the `empty` locations that don't exist."""


class FileConflictsRequest(QueryRequest, tag="file-conflicts"):
    """Request for the files that a program has changed in a volume from git, and that differ between two of its mounts."""

    deployed: Mount
    wanted: Mount


class FileConflictsReport(QueryResponse, tag="file-conflicts-found"):
    """The files by their paths in the volume, and the directory in which the node would keep their `copies`."""

    paths: tuple[str, ...] = ()
    copies: str = ""
