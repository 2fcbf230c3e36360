"""The steps by which the leader runs a build on a node (design/builds).

The leader asks for everything, one step at a time, so neither side holds more than a piece of the context or the image. A build
belongs to the node and not to a session, so a new leader continues it by sending the same `BeginBuild`.
"""

from __future__ import annotations

import enum

from stackd.api.agent.build_logs import BuildLabel
from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.records import Pairs, Record
from stackd.engine.state.values import PushedImage
from stackd.images.logins import RegistryLogin
from stackd.spec.builds.recipe import BuildRecipe, SecretValues

PIECE_BYTES = 1024 * 1024
"""Size of the data in one step. Heartbeats share the stream, and wait behind it."""

WATCH_SECONDS = 2.0
"""Time for which a node holds back its answer to `WatchBuild` while nothing happens."""


class CheckBuilder(Record, tag="check"):
    """Asks whether the node can build. The report has an error if it can't. With `only_room`, it has just `room_bytes`.

    With `images`, it has just the `existing_images` among them, which `logins` help to find.
    """

    only_room: bool = False
    images: tuple[str, ...] = ()
    logins: tuple[RegistryLogin, ...] = ()


class BeginBuild(Record, tag="begin"):
    """Makes this the node's one build, unless it is running or has succeeded. Builds with the same `folder` share their files.

    `files` are the encoded `ContextFile`s. A rebuild uses no cache, and looks for newer base images.
    """

    subject: str
    folder: str
    files: bytes
    recipe: BuildRecipe
    is_rebuild: bool = False
    logins: tuple[RegistryLogin, ...] = ()
    bases: tuple[PushedImage, ...] = ()
    """The image of each of the recipe's bases."""
    secrets: SecretValues | None = None
    label: BuildLabel | None = None
    checks_bases: bool = False
    """If Docker fails, look for `missing_bases`."""
    is_preview: bool = False
    """It is a pull request's, and gets neither the node's logins nor other stacks' images."""


class FilePiece(Record):
    """A file of the build, by its index, or a further piece of it."""

    index: int
    data: bytes
    is_continued: bool = False


class SendFiles(Record, tag="files"):
    """Brings missing files. The last one starts Docker."""

    pieces: tuple[FilePiece, ...]
    is_last: bool = False


class WatchBuild(Record, tag="watch"):
    """Asks for the build's phase, and its output from the line with the number `first_line`."""

    first_line: int = 0


class ReadImage(Record, tag="read"):
    """Asks for a piece of one of the image's contents."""

    digest: str
    offset: int


class EndBuild(Record, tag="end"):
    """Stops the build if it still runs, and frees what it holds."""


BuildStep = CheckBuilder | BeginBuild | SendFiles | WatchBuild | ReadImage | EndBuild


class BuildRequest(QueryRequest, tag="build-step"):
    """One step of the build with the ID `build`."""

    build: str
    step: BuildStep

    def __repr__(self) -> str:
        return f"BuildRequest(build={self.build!r}, step={type(self.step).__name__})"


class BuildPhase(enum.StrEnum):
    UNKNOWN = "unknown"
    """The node doesn't have this build, as after a restart."""
    RECEIVING = "receiving"
    RUNNING = "running"
    BUILT = "built"
    FAILED = "failed"


class ImageContent(Record):
    digest: str
    size_bytes: int


class BuildReport(QueryResponse, tag="build-report"):
    """A node's answer to a step.

    - `run`: differs for each start of a build, and so tells whose lines are counted.
    - `missing`: the indexes of the files to send.
    - `lines`, `next_line`: new output, and the number of the line after it.
    - `contents`: the image's layers, and last its layout or whole archive.
    - `code`: that of the `error`, or "" if trying again can't help or the node has 1.3.
    - `room_bytes`: the free space on its fullest disk. For a failed build, the lesser of that before and after it.
    - `has_gained_room`: a full disk has stopped the build, and the node has since freed more than the build began with.
    - `is_data_disk_full`: that disk has the node's data directory.
    - `missing_bases`: the images of a failed build that the node neither has nor can pull.
    """

    phase: BuildPhase = BuildPhase.UNKNOWN
    run: str = ""
    missing: tuple[int, ...] = ()
    lines: tuple[str, ...] = ()
    next_line: int = 0
    contents: tuple[ImageContent, ...] = ()
    data: bytes = b""
    error: str = ""
    hint: str = ""
    code: str = ""
    room_bytes: int = 0
    base_digests: Pairs = ()
    has_gained_room: bool = False
    is_data_disk_full: bool = False
    existing_images: tuple[str, ...] = ()
    missing_bases: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"BuildReport(phase={self.phase}, error={self.error!r})"
