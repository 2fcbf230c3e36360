"""Turns answered findings into files: an overlay for the Compose files, `.stackd.yaml`, and ignore rules."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

from stackd.gitops.layout.candidates import is_variant
from stackd.gitops.layout.discovery import StackFile, is_conventional
from stackd.gitops.layout.not_stacks import yaml_root
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.settings.patterns import pattern_for
from stackd.launch.application import Application
from stackd.launch.env_files import own_version
from stackd.launch.findings import Edit, Finding, Tag
from stackd.launch.repository import Repository, contains, joined, relative
from stackd.spec import nodes
from stackd.spec.extension.defaults import PROPOSED_DEFAULTS
from stackd.spec.load_context import COMPOSE_DIALECT
from stackd.spec.yaml.writer import scalar_text, yaml_text

OVERLAY = "compose.stackd.yaml"

GIT_COMMENT = "# stackd deploys these files. Their secrets are encrypted."
DOCKER_COMMENT = "# stackd reads these files, and a change of them needs no build."

_HEADER = "# What differs on the server. stackd merges this over your Compose files, and Compose doesn't read it."
_ENVIRONMENT = "${STACKD_ENVIRONMENT:-local}"
_LAPTOP_FILES = ("*.dev.y*ml", "*.local.y*ml", "*.override.y*ml", "*.test.y*ml")
_SETTING_COMMENTS = {
    "defaults": "a new version starts beside the old one where that is safe, and a failed release returns",
    "dialect": "read and run the files as Compose does",
    "build": "build the images of each commit",
    "environments": "each has its own variables",
    "exclude": "these files are neither stacks nor the overlays of an environment",
    "stacks": "the stack's name, with which its volumes' names start, and its files",
}


def overlay_path(file: StackFile) -> str:
    return joined(file.folder, OVERLAY)


def overlay_text(findings: Iterable[Finding], env_files: Collection[str]) -> str:
    """Write the overlay that has the findings' edits, and gives each environment its own version of the `env_files`."""
    comment = "each environment has its own, encrypted as FILE.enc"
    edits = [Edit(("x-stackd", "env_overrides", path), own_version(path, _ENVIRONMENT), comment) for path in env_files]
    edits += [edit for finding in findings for edit in finding.edits]
    if not env_files and any(edit.path[-1] == "env_file" for edit in edits):
        edits.append(Edit(("x-stackd", "env_overrides"), {}, "`environment` beats the env files here, as in Compose"))
    if not any(edit.path[0] == "services" for edit in edits):
        edits.append(Edit(("services",), {}, "nothing differs yet"))
    return "\n".join((_HEADER, *_lines(edits, 0))) + "\n"


def _lines(edits: Sequence[Edit], depth: int) -> Iterator[str]:
    groups: dict[str, list[Edit]] = {}
    for edit in edits:
        groups.setdefault(edit.path[depth], []).append(edit)
    indent = "  " * depth
    for name, group in groups.items():
        key = f"{indent}{scalar_text(name)}:"
        leaf = next((edit for edit in group if len(edit.path) == depth + 1), None)
        if leaf is None:
            yield key
            yield from _lines(group, depth + 1)
        elif isinstance(leaf.value, list):
            items = {item: edit.comment for edit in group if isinstance(edit.value, list) for item in edit.value}
            yield key
            yield from (f"{indent}  - {scalar_text(item)}  # {comment}" for item, comment in items.items())
        else:
            yield f"{key} {inline(leaf.value)}  # {leaf.comment}"


def inline(value: object) -> str:
    """Write a value as YAML on one line."""
    if isinstance(value, Tag):
        return value.value
    if isinstance(value, list):
        return f"[{', '.join(map(inline, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}: {inline(item)}" for key, item in value.items()) + "}"
    return scalar_text(value)


def exclusions(repository: Repository, file: StackFile) -> list[str]:
    """Return the patterns that leave `file` as the only stack. `*.yaml` would also hide a later environment's overlays."""
    others = sorted(set(repository.tree.paths()) - {*file.paths, overlay_path(file)})
    rivals = [path for path in others if "/" not in path or is_conventional(path) or is_variant(path)]
    return [*_LAPTOP_FILES, *map(pattern_for, rivals)]


def settings_text(existing: str, file: StackFile, environment: str, *, is_deployed: bool, exclude: Sequence[str] = ()) -> str:
    """Add the stack and its overlay to the text of `.stackd.yaml`. A deployed repository keeps all its other settings."""
    root = yaml_root(existing.encode()) if existing.strip() else None
    present: dict[str, Any] = nodes.plain(root) if isinstance(root, nodes.Mapping) else {}
    wanted: dict[str, Any] = {}
    if not is_deployed:
        wanted = {"defaults": PROPOSED_DEFAULTS, "dialect": COMPOSE_DIALECT, "build": True} | present
        wanted["environments"] = {environment: {}} | present.get("environments", {})
    if not is_deployed and exclude:
        wanted["exclude"] = list(dict.fromkeys((*present.get("exclude", ()), *exclude)))
    stacks = present.get("stacks", {})
    wanted["stacks"] = stacks | {file.name: stacks.get(file.name, {}) | {"files": [*file.paths, overlay_path(file)]}}
    if isinstance(root, nodes.Mapping) and (not present or any(entry.key.column for entry in root.entries.values())):
        existing = "".join(yaml_text({key: value}) for key, value in present.items())  # flow style has no line for a key
    for key, value in wanted.items():
        if value != present.get(key):
            existing = _with_setting(existing, key, value)
    return existing


def _with_setting(text: str, key: str, value: object) -> str:
    """Replace or append one top-level key. The comments inside the old value move above it."""
    lines = yaml_text({key: value}).splitlines()
    old = re.search(rf"""^["']?{key}["']? *:.*\n?(?:(?:(?:#.*|\r?)\n)*[ \t].*\n?)*""", text, re.MULTILINE)
    if old is None:
        return with_lines(text, [f"{lines[0]}  # {_SETTING_COMMENTS[key]}", *lines[1:]])
    comments = re.findall(r"(?<!\S)#[^\r\n]*", old[0])
    return with_lines(text[: old.start()], comments + lines) + text[old.end() :]


def docker_ignore_lines(application: Application, paths: Iterable[str]) -> Mapping[str, list[str]]:
    """Return the lines that keep `.stackd.yaml`, the stack's files and `paths` out of the builds, by ignore file."""
    repository = application.repository
    builds = [service.build for service in application.services.values() if service.build]
    lines: dict[str, list[str]] = {}
    for path in dict.fromkeys((SETTINGS_FILE, *application.file.paths, *paths)):
        for build in builds:
            if not contains(build.context, path) or build.ignores(repository, path):
                continue
            line = relative(path, build.context)
            if not _is_named_in_dockerfile(application, line):
                lines.setdefault(build.ignore_file(repository), []).append(line)
    return {file: list(dict.fromkeys(found)) for file, found in lines.items()}


def _is_named_in_dockerfile(application: Application, path: str) -> bool:
    """Return True if any Dockerfile needs a file. That includes those that only the laptop builds."""
    repository = application.repository
    dockerfiles = {service.build.dockerfile for service in application.services.values() if service.build}
    dockerfiles.update(file for file in repository.files_in("") if "dockerfile" in posixpath.basename(file).lower())
    for dockerfile in dockerfiles:
        text = re.sub(r"(?m)^\s*#.*", "", repository.text(dockerfile))
        names = [posixpath.basename(word) for word in re.findall(r"[\w./*-]+", text)]
        if any(fnmatchcase(posixpath.basename(path), name) for name in names if not name.endswith("*")):
            return True
    return False


def with_lines(text: str, lines: Iterable[str]) -> str:
    """Append lines to a file's text, with the line ends that it has."""
    end = "\r\n" if "\r\n" in text else "\n"
    if text and not text.endswith("\n"):
        text += end
    return text + "".join(line + end for line in lines)
