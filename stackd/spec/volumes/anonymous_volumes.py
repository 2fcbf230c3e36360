"""Decides from a spec alone when an anonymous volume, such as an image's `VOLUME`, becomes data (design/volumes). Pure."""

from __future__ import annotations

import enum
import re
from pathlib import PurePosixPath

from stackd.spec.stack import ContainerSpec, ServiceSettings, TaskSpec
from stackd.spec.stack.service import LogsAndCaches, UnlessData
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, TEMPORARY_TARGETS, is_database_directory

_CACHE_SERVER = re.compile(r"(?:.*/)?(?:redis|valkey)(?:[:@][^/]*)?")
_SAVING = re.compile(r"""--save\W+[1-9]|--appendonly\W+yes|\.conf\b|_AOF_ENABLED=yes|_RDB_POLICY=\W*[1-9]""", re.IGNORECASE)


class Keeping(enum.Enum):
    """The point from which a replica's later tasks get an anonymous volume again."""

    NEVER = enum.auto()
    ONCE_WRITTEN = enum.auto()
    ONCE_FILLED = enum.auto()
    """Any file counts, even one from before the task was ready. A client that runs a database's image has none."""
    ALWAYS = enum.auto()


def keeping_of(spec: TaskSpec, target: str, *, is_single: bool, has_compose_restart: bool) -> Keeping:
    """Return when the anonymous volume at `target` is kept. `is_single` means that the service has one replica."""
    as_dialect_says = Keeping.ALWAYS if spec.lifecycle else Keeping.NEVER
    if not is_single:
        return as_dialect_says
    if is_cache_server(spec.container):
        return Keeping.ALWAYS if has_compose_restart else as_dialect_says
    if is_database_directory(spec.container, target):
        # A Redis may write its first file only when it stops, which is too late to place its successor.
        return Keeping.ALWAYS if _is_told_to_save(spec.container) else Keeping.ONCE_FILLED
    if any(PurePosixPath(target).is_relative_to(folder) for folder in TEMPORARY_TARGETS):
        return Keeping.NEVER
    if target in LOG_AND_CACHE_TARGETS or target == "/var/log":
        return as_dialect_says
    return Keeping.ONCE_WRITTEN


def keeps_cache(spec: TaskSpec, settings: ServiceSettings) -> bool:
    """Return True for a cache server whose volume is kept only because its file has `restart`, and so is no data."""
    if spec.lifecycle or not settings.has_compose_restart or settings.logs_and_caches is LogsAndCaches.DATA:
        return False
    return is_cache_server(spec.container)


def gives_way_to_data(settings: ServiceSettings, spec: TaskSpec, key: UnlessData) -> bool:
    """Return True if a setting gives way to a kept anonymous volume, because no user has written it."""
    if key in settings.unless_data:
        return True
    return not spec.lifecycle and key not in settings.despite_data


def is_generated_folder(name: str) -> bool:
    """Return True for the name of a folder that an entry point usually fills again at each start."""
    return name == "node_modules" or name.startswith("static")


def is_cache_server(container: ContainerSpec) -> bool:
    """Return True for a Redis or Valkey without a setting for saving. Its defaults save anyway, so its files prove nothing."""
    if not _CACHE_SERVER.fullmatch(container.image) or container.mounts or container.configs:
        return False
    return not _is_told_to_save(container)


def _is_told_to_save(container: ContainerSpec) -> bool:
    settings = " ".join((*(container.entrypoint or ()), *(container.command or ()), *container.env))
    return bool(_CACHE_SERVER.fullmatch(container.image) and _SAVING.search(settings))
