"""Guesses which files of a writable layer are data, and in which folder a volume would keep them. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable
from pathlib import PurePosixPath
from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.state.values.layers import DataFolder, is_in_any
from stackd.spec.volumes.mount_targets import UPLOAD_FOLDERS

MAX_FOLDERS = 8
"""Number of folders that are reported for one container."""

MAX_DATABASES = 8
"""Number of databases that are named in one folder. More of them are named by the directory that has them all."""

MAX_PATH_LENGTH = 200
HEADER_BYTES = 16

_NOISE_FOLDER = re.compile(
    r"(.*[._-])?(te?mp|caches?|logs?)|run|pids?|sessions?|__pycache__|node_modules|(site|dist)-packages|supervise"
    r"|\.(npm|yarn|pm2|next|nuxt|gradle|m2|pki|mozilla)",
    re.IGNORECASE,
)
_NOISE_PATH = re.compile(
    r"/(dev|proc|sys|etc/ssl|(usr/(local/)?)?(s?bin|lib(32|64|exec)?|include))"
    r"|/usr/share/(doc|man|locale|zoneinfo|ca-certificates)|/usr/local/tomcat/work"
    r"|/var/(lock|lib/(apt|dpkg|rpm|dnf|nginx|logrotate))|.*/storage/framework"
)
_NOISE_FILE = re.compile(
    r"\.(pyc|log(\.[\w.-]+)?|pid|lock|sock|tmp|swp|cache|wal)$|-(wal|shm|journal)$|_history$"
    r"|^(core(\.\d+)?|nohup\.out|celerybeat-schedule.*|\.(viminfo|lesshst|wget-hsts))$"
)
_DATA_NAMES = frozenset({"attachments", "data", "files", "media", "storage", "upload", "uploads"})
_BUILT_FOLDERS = frozenset({"assets", "build", "dist", "static", "staticfiles"})
_SYSTEM_FOLDER = re.compile(r"/(etc|home(/[^/]+)?|mnt|opt|root|srv|usr(/local|/share|/src)?|var(/lib|/opt|/spool|/www)?)?")
_PROGRAM_FILE = re.compile(r"\.(py|[cm]?js|ts|rb|php|jar|dll|exs?|prisma|sh)$|^package\.json$")

_DATABASE_HEADER = re.compile(rb"SQLite format 3\0|(REDIS|VALKEY)\d{3}|\*2\r\n\$6\r\nSELECT|.{8}DUCK", re.DOTALL)

DIRECTORY_MARKERS = frozenset({"PG_VERSION", "ibdata1", "WiredTiger", "appendonly.aof.manifest"})
"""The files that make their whole directory one database."""

LOG_SUFFIXES = ("-wal", ".wal")
"""The write-ahead logs of SQLite and DuckDB, which take the writes while the database's own file stays as it is."""


class ImageFolder(NamedTuple):
    """The content of a folder in the image. Hidden files, such as `.gitkeep`, don't count."""

    is_empty: bool
    has_program: bool


def is_noise_folder(folder: PurePosixPath) -> bool:
    """Return True if nothing below a folder is data. Its parents are not judged."""
    return bool(_NOISE_FOLDER.fullmatch(folder.name) or _NOISE_PATH.fullmatch(str(folder)))


def is_noise_file(name: str) -> bool:
    return bool(_NOISE_FILE.search(name))


def is_program_file(name: str) -> bool:
    return bool(_PROGRAM_FILE.search(name))


def is_database(name: str, header: bytes) -> bool:
    return name in DIRECTORY_MARKERS or bool(_DATABASE_HEADER.match(header))


def is_named_for_data(folder: PurePosixPath) -> bool:
    return not _DATA_NAMES.isdisjoint(folder.parts) or is_for_uploads(folder)


def is_for_uploads(folder: PurePosixPath) -> bool:
    """Return True for a folder such as `static/uploads`. But `static/media` is where bundlers put their output."""
    names = UPLOAD_FOLDERS.intersection(folder.parts)
    if names == {"media"}:
        return _BUILT_FOLDERS.isdisjoint(folder.parts)
    return bool(names)


def is_configuration(folder: PurePosixPath) -> bool:
    """Return True for the folders whose files programs generate again and again. Only a database counts there."""
    return folder.parts[1:2] == ("etc",) or ".config" in folder.parts


def folder_to_mount(folder: PurePosixPath, in_image: Callable[[PurePosixPath], ImageFolder | None]) -> DataFolder:
    """Return the place for a volume that keeps the files of `folder`: /app/uploads for /app/uploads/2027/01.

    That is the first folder on the way that the program has created, or that the image provides for data.
    """
    chosen = DataFolder(path="/", has_program=True)
    for path in [*reversed(folder.parents), folder][1:]:
        if not _fits_message(path):
            break
        image = in_image(path)
        chosen = DataFolder(path=str(path), has_program=image is not None and image.has_program)
        if chosen.has_program or _SYSTEM_FOLDER.fullmatch(str(path)):
            continue
        if image is None or image.is_empty or path.name in _DATA_NAMES:
            break
    return chosen


def name_database(path: PurePosixPath) -> str:
    """Return the path of a database, or that of the nearest directory above it that a message can show."""
    return next(str(shown) for shown in (path, *path.parents) if _fits_message(shown))


def _fits_message(path: PurePosixPath) -> bool:
    text = str(path)
    return text.isprintable() and "`" not in text and len(text) <= MAX_PATH_LENGTH


def merge_folders(folders: Iterable[DataFolder]) -> tuple[DataFolder, ...]:
    """Join the folders that one volume would keep, and return the first few, databases and uploads before the others."""
    merged: list[DataFolder] = []
    for folder in sorted(folders, key=lambda folder: folder.path.split("/")):
        if not merged or not _covers(merged[-1], folder):
            merged.append(folder)
            continue
        if folder.has_database:
            databases = _outermost({*merged[-1].databases, *folder.databases})
            merged[-1] = replace(merged[-1].with_databases(databases), has_database=True)
        if folder.has_uploads:
            merged[-1] = replace(merged[-1], has_uploads=True)
    return tuple(sorted(merged, key=lambda folder: (not folder.has_database, not folder.has_uploads))[:MAX_FOLDERS])


def _outermost(databases: set[str]) -> list[str]:
    paths = sorted(path for path in databases if not is_in_any(path, databases - {path}))
    return paths if len(paths) <= MAX_DATABASES else [posixpath.commonpath(paths)]


def _covers(outer: DataFolder, inner: DataFolder) -> bool:
    if outer.has_program:
        return inner.path == outer.path
    return is_in_any(inner.path, [outer.path])
