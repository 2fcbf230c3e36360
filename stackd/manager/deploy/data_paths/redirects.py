"""Compares where a replica's paths lead before and after a change, and decides whether it would lose data. Pure."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.api.agent.data_paths import Location
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.images.model import ImageSettings
from stackd.manager.deploy.data_paths.layout import Layout, Storage, full_path
from stackd.manager.deploy.data_paths.replicas import ReplicaChange, image_of
from stackd.spec.stack import ContainerSpec
from stackd.spec.stack.service import LogsAndCaches
from stackd.spec.volumes.mount_targets import (
    LOG_AND_CACHE_TARGETS,
    TEMPORARY_TARGETS,
    holds_database,
    is_database_directory,
    is_made_by_each_replica,
    paths_in,
)

_PACKAGE_FOLDERS = ("/.venv", "/node_modules", "/vendor")
"""Folders that the image fills again."""


class DataRisk(enum.Enum):
    HARMLESS = enum.auto()
    POSSIBLE_LOSS = enum.auto()
    LOSS = enum.auto()


class Redirect(NamedTuple):
    """A program had `data` at `old_path`, and would find the storage `new` at `path`.

    The paths differ if a variable has changed. `followed` has the parts of the data to which the new settings point.
    """

    change: ReplicaChange
    before: Layout
    after: Layout
    old_path: str
    path: str
    data: Location
    new: Storage
    followed: tuple[Location, ...]

    @property
    def locations(self) -> list[Location]:
        """Return the locations whose files decide the risk."""
        return [location for location in (self.data, self.new.location, *self.followed) if location is not None]


def assumed_image(change: ReplicaChange) -> ImageSettings:
    """Stand in for an image that can't be read. It declares the kept volumes, and the directories of well-known databases."""
    container = change.old.spec.container
    targets = {mount.target for mount in container.mounts}
    databases = (target for target in targets if is_database_directory(container, target))
    return ImageSettings(volumes=tuple(sorted({*databases, *(set(change.old.kept_targets) - targets)})))


def find_redirects(change: ReplicaChange, old_image: ImageSettings, new_image: ImageSettings) -> Iterator[Redirect]:
    """Yield the paths with kept storage that would lead to other storage."""
    before = Layout(change.old, change.slot, old_image)
    after = Layout(change.new, change.slot, new_image)
    same_paths = [(path, path) for path in sorted({*before.mounts, *after.mounts})]
    for old_path, path in (*same_paths, *_moved_variables(before, after)):
        old = before.storage_at(old_path)
        new = after.storage_at(path)
        if old is None or old.location is None or old.mount.read_only or new is None:
            continue
        if new.location is None and not new.is_always_new:
            continue
        if new.location is not None and full_path(new.location) == full_path(old.location):
            continue
        if is_folder(old.location.name) and not change.slot:
            continue  # the folders of a global service describe its hosts
        if not _is_log_or_cache(change, old_path):
            followed = tuple(_followed(before, after, old.location))
            yield Redirect(change, before, after, old_path, path, old.location, new, followed)


def judge(redirect: Redirect, has_files: Mapping[Location, bool]) -> DataRisk:
    """Decide about a redirect. `has_files` lacks the locations about which nothing is known."""
    new = redirect.new.location
    if new is not None and has_files.get(new, True):
        return DataRisk.HARMLESS
    named_before = {redirect.before.location_at(path) for path in redirect.before.known_paths()}
    if any(has_files.get(location) or location in named_before for location in redirect.followed):
        return DataRisk.POSSIBLE_LOSS if _is_still_named(redirect) else DataRisk.HARMLESS
    if not has_files.get(redirect.data):
        may_save_at_exit = is_database_directory(redirect.before.container, redirect.old_path)  # as Redis does
        return DataRisk.POSSIBLE_LOSS if may_save_at_exit else DataRisk.HARMLESS
    if _may_follow_unseen(redirect) or _may_change_hosts(redirect) or _may_be_generated(redirect):
        return DataRisk.POSSIBLE_LOSS
    return DataRisk.LOSS


def _moved_variables(before: Layout, after: Layout) -> Iterator[tuple[str, str]]:
    """Yield the old and new path of each variable that now points into a VOLUME which only the new image declares."""
    earlier = before.variables()
    for name, value in after.variables().items():
        old_paths = paths_in(earlier.get(name, ""))
        paths = paths_in(value)
        if len(old_paths) != 1 or len(paths) != 1 or paths == old_paths:
            continue
        storage = after.storage_at(paths[0])
        if storage is not None and storage.mount.target in after.image_volumes - before.declared:
            yield old_paths[0], paths[0]


def _is_surely_data(change: ReplicaChange, path: str) -> bool:
    return change.settings.logs_and_caches is LogsAndCaches.DATA or holds_database(change.old.spec.container, path)


def _may_be_generated(redirect: Redirect) -> bool:
    path = redirect.old_path
    if _is_surely_data(redirect.change, path):
        return False
    return is_made_by_each_replica(path) or path.endswith(_PACKAGE_FOLDERS)


def _is_log_or_cache(change: ReplicaChange, path: str) -> bool:
    if _is_surely_data(change, path):
        return False
    if path in TEMPORARY_TARGETS:
        return True
    return any(PurePosixPath(path).is_relative_to(target) for target in LOG_AND_CACHE_TARGETS)


def _followed(before: Layout, after: Layout, data: Location) -> Iterator[Location]:
    """Yield the parts of `data` to which paths lead that only the new version knows."""
    paths = after.known_paths() - before.known_paths()
    for path in sorted(paths):
        # A VOLUME says less than a variable that names a folder in it.
        if any(PurePosixPath(path) in PurePosixPath(other).parents for other in paths) and path not in after.named_paths():
            continue
        location = after.location_at(path)
        if location is not None and full_path(location).is_relative_to(full_path(data)):
            yield location


def _is_still_named(redirect: Redirect) -> bool:
    """Return True if a variable or the command of the new version still points to the path."""
    after = redirect.after
    for path in after.named_paths():
        storage = after.storage_at(path)
        if storage is not None and storage.mount == redirect.new.mount and PurePosixPath(path).is_relative_to(redirect.path):
            return True
    return False


def _may_follow_unseen(redirect: Redirect) -> bool:
    """Return True if the data has moved to another path, of which a changed file or new code may tell the program."""
    old = redirect.before.container
    new = redirect.after.container
    has_moved = any(redirect.after.location_at(path) == redirect.data for path in redirect.after.mounts)
    if not has_moved or _is_still_named(redirect):
        return False
    if _mounted_files(old) != _mounted_files(new):
        return True
    is_same_storage = redirect.new.location is not None and redirect.new.location.name == redirect.data.name
    has_new_code = image_of(redirect.change.old.spec) != image_of(redirect.change.new.spec)
    return is_same_storage and has_new_code and not holds_database(old, redirect.old_path)


def _mounted_files(container: ContainerSpec) -> object:
    return container.configs, [mount.content for mount in container.mounts if mount.content and mount.read_only]


def _may_change_hosts(redirect: Redirect) -> bool:
    """Return True if the new storage is a folder that the replica may find on another node."""
    new = redirect.new.location
    change = redirect.change
    return (
        new is not None
        and is_folder(new.name)
        and change.old.spec.placement.constraints != change.new.spec.placement.constraints
    )
