"""Finds the env files that no `env_file` names, but that a program reads from its image or a mount on a laptop."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

from stackd.launch import written_files
from stackd.launch.application import Application, Build, Service, words
from stackd.launch.repository import contains, joined, relative
from stackd.launch.variants import possible_builds
from stackd.spec.env.dotenv import VARIABLES_FILE

LAYERS = (".env.production", ".env.local", ".env.production.local")
"""The files that dotenv loaders read on top of `.env`, in this order. Production has one file for them all."""

_ENV_FILE = re.compile(r"\.env(\.[\w.-]+)?|[\w.-]+\.env")
_EXAMPLE = re.compile(r"^\.?(example|sample|template|dist)(?=\.env)|[._-](example|sample|template|dist)$")
_OTHER_PURPOSES = frozenset({"bak", "ci", "dev", "development", "enc", "staging", "test", "testing"})
_SIDE_FOLDERS = frozenset({"docs", "e2e", "example", "examples", "fixtures", "node_modules", "test", "tests", "vendor"})


def is_env_file(path: str) -> bool:
    name = posixpath.basename(path)
    is_other_format = written_files.is_code(name) or name.endswith((".enc", ".json", ".toml", ".yaml", ".yml"))
    return bool(_ENV_FILE.fullmatch(name)) and not _EXAMPLE.search(name) and not is_other_format


def read_implicitly(application: Application, service: Service) -> list[str]:
    """Return the env files that a checkout could give a service, as the Compose file would name them."""
    if service.is_store:  # it reads none, but git lacks a file that it mounts
        return [relative(path, application.file.folder) for path in _named_files(application, service, [])]
    builds = possible_builds(application, service)
    paths = list(_named_files(application, service, builds))
    for path in _uncommitted_files(application):
        if path in paths or not _is_read_by(application, service, builds, path):
            continue
        if posixpath.basename(path) in LAYERS:
            paths.append(joined(posixpath.dirname(path), VARIABLES_FILE))
        else:
            paths.append(path)
    return [relative(path, application.file.folder) for path in dict.fromkeys(paths)]


def committed_files(application: Application, service: Service) -> list[str]:
    """Return the paths of the committed env files that a service gets through its image or a mount."""
    builds = possible_builds(application, service)
    return [
        path for path in application.env_like_paths if is_env_file(path) and _is_read_by(application, service, builds, path)
    ]


def _named_files(application: Application, service: Service, builds: list[Build]) -> Iterator[str]:
    """Yield a context's own `.env`, and the files that a COPY or a mount names."""
    repository = application.repository
    for build in builds:
        path = joined(build.context, VARIABLES_FILE)
        if _ways_in(application, service, [build], path):
            yield path
        at_run_time = {copy.source for copy in build.image.copies if not copy.stage and re.search(r"\w\.env$", copy.source)}
        for source in filter(is_env_file, build.image.inputs):
            path = joined(build.context, source)
            if source in at_run_time or not repository.has_file(path):
                yield path
    for mount in service.document.volumes:
        mounted = application.source_of(mount.value)
        if not mounted or repository.has_file(mounted) or repository.files_in(mounted):
            continue
        if is_env_file(mounted) and not mounted.startswith("../"):
            yield mounted


def _uncommitted_files(application: Application) -> list[str]:
    """Return the env files that only the checkout has, or for which git has an example. Those of inner folders come last."""
    paths = set(application.repository.untracked)
    for path in application.env_like_paths:
        folder, name = posixpath.split(path)
        original = _EXAMPLE.sub("", name)
        if original == "env":
            original = VARIABLES_FILE
        if original != name:
            paths.add(joined(folder, original))
    found = [path for path in paths if is_env_file(path) and not application.repository.has_file(path)]
    return sorted(found, key=lambda path: (path.count("/"), path))


def _is_read_by(application: Application, service: Service, builds: list[Build], path: str) -> bool:
    """Return True if a file reaches a service, and is meant neither for tests nor for another service."""
    ways = _ways_in(application, service, builds, path)
    if not ways:
        return False
    top = max(ways, key=len)
    *folders, name = relative(path, top).split("/")
    if any(folder in _SIDE_FOLDERS or folder.startswith(".") for folder in folders) or words(name) & _OTHER_PURPOSES:
        return False
    nearness = _nearness(application, service, path)
    written = relative(path, application.file.folder)
    written = application.loaded.env_overrides.get(written, written)
    for other in application.services.values():
        is_listed = any(joined(entry.path) == written for entry in other.document.env_file)
        if not other.is_store and (is_listed or _nearness(application, other, path) > nearness):
            return False
    if top == path or name in (VARIABLES_FILE, *LAYERS):
        return True
    return any(name in text for text in (application.start_script(service), *written_files.settings_in(application, top)))


def _ways_in(application: Application, service: Service, builds: list[Build], path: str) -> list[str]:
    """Return the folders, or the file itself, through whose mount or COPY a file reaches a service."""
    sources = (application.source_of(mount.value) for mount in service.document.volumes)
    ways = [source for source in sources if source is not None and contains(source, path)]
    for build in builds:
        for written in build.image.inputs:
            source = joined(build.context, written)
            is_match = source.count("/") == path.count("/") and fnmatchcase(path, source)
            if not (is_match or contains(source, path)) or build.ignores(application.repository, path):
                continue
            ways.append(posixpath.dirname(path) if is_match else source)
    return ways


def _nearness(application: Application, service: Service, path: str) -> int:
    """Return the length of the innermost folder around a file that is a service's own, or that it names."""
    folders = [application.source_of(mount.value) for mount in service.document.volumes]
    if build := service.build:
        folders += [build.context, posixpath.dirname(build.dockerfile)]
        folders += [joined(build.context, source) for source in build.image.inputs]
    if posixpath.basename(posixpath.dirname(path)) == service.name and service.build:
        folders.append(posixpath.dirname(path))
    return max((len(folder) for folder in folders if folder and contains(folder, posixpath.dirname(path))), default=0)
