"""Turns answered findings into files: an overlay for the Compose files, `.stackd.yaml`, and ignore rules."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

from stackd.base.control_characters import escape_line
from stackd.gitops.layout.candidates import is_variant
from stackd.gitops.layout.discovery import StackFile, is_conventional
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.settings.patterns import pattern_for
from stackd.launch.application import Application
from stackd.launch.env_files import own_version
from stackd.launch.findings import NONE, Edit, Finding, Kind
from stackd.launch.overlay import OVERLAY
from stackd.launch.repository import Repository, contains, joined, relative
from stackd.launch.yaml_edits import value_at, with_edits, with_lines, with_value
from stackd.spec.load_context import COMPOSE_DIALECT

MIGRATE = "migrate"
GIT_COMMENT = "# stackd deploys these files. Their secrets are encrypted."
DOCKER_COMMENT = "# stackd reads these files, and a change of them needs no build."

_HEADER = "# What differs on the server. stackd merges this over your Compose files, and Compose doesn't read it."
_NO_SERVICES = "nothing differs yet"
_EMPTY_OVERLAY = f"{_HEADER}\nservices: {{}}  # {_NO_SERVICES}\n"
_ENVIRONMENT = "${STACKD_ENVIRONMENT:-local}"
_LAPTOP_FILES = ("*.dev.y*ml", "*.local.y*ml", "*.override.y*ml", "*.test.y*ml")
_SETTING_COMMENTS = {
    "dialect": "read and run the files as Compose does",
    "build": "build the images of each commit",
    "environments": "each has its own variables",
    "exclude": "these files are neither stacks nor the overlays of an environment",
    "stacks": "merged in this order; the volumes' names start with the stack's",
}


def overlay_path(file: StackFile) -> str:
    return joined(file.folder, OVERLAY)


def no_job_comment(key: str) -> str:
    """Return the overlay's line that keeps a later launch from asking for a migration again."""
    return escape_line(f"# No command runs before a release. Delete this line to be asked again ({key}).")


def overlay_text(findings: Collection[Finding], env_files: Collection[str], text: str = _EMPTY_OVERLAY) -> str:
    """Add the findings' edits to an overlay's `text`, and give each environment its own version of the `env_files`.

    If all was declined, it gets a comment, since a commit of it marks what is settled.
    """
    no_jobs = [no_job_comment(finding.key) for finding in findings if finding.topic == MIGRATE and finding.answer == NONE]
    amended = with_edits(with_lines(text, no_jobs), OVERLAY, _edits_of(findings, env_files))
    declined = [finding.key for finding in findings if finding.kind is not Kind.NOTE]
    comment = escape_line(f"# Reviewed, and left as it is: {', '.join(declined)}")
    if amended == text and declined and comment not in text.splitlines():
        return with_lines(text, [comment])
    return amended.replace(f"services:  # {_NO_SERVICES}", "services:")


def _edits_of(findings: Collection[Finding], env_files: Collection[str]) -> list[Edit]:
    comment = "each environment has its own, encrypted as FILE.enc"
    paths = [*(path for finding in findings for path, _ in finding.variables), *env_files]
    edits = [Edit(("x-stackd", "env_overrides", path), own_version(path, _ENVIRONMENT), comment) for path in paths]
    edits += [edit for finding in findings for edit in finding.edits]
    if not paths and any(edit.path[-1] == "env_file" for edit in edits):
        edits.append(Edit(("x-stackd", "env_overrides"), {}, "`environment` beats the env files here, as in Compose"))
    return edits


def exclusions(repository: Repository, file: StackFile) -> list[str]:
    """Return the patterns that leave `file` as the only stack. `*.yaml` would also hide a later environment's overlays."""
    others = sorted(set(repository.tree.paths()) - {*file.paths, overlay_path(file)})
    rivals = [path for path in others if "/" not in path or is_conventional(path) or is_variant(path)]
    return [*_LAPTOP_FILES, *map(pattern_for, rivals)]


def settings_text(existing: str, file: StackFile, environment: str, *, is_deployed: bool, exclude: Sequence[str] = ()) -> str:
    """Add the stack and its overlay to the text of `.stackd.yaml`. A deployed repository keeps all its other settings."""
    present: dict[str, Any] = value_at(existing, ()) or {}
    wanted: dict[tuple[str, ...], object] = {}
    if not is_deployed:
        proposed = {"dialect": COMPOSE_DIALECT, "build": True}
        wanted = {(key,): value for key, value in proposed.items() if key not in present}
        if environment not in (present.get("environments") or {}):
            wanted["environments", environment] = {}
    if not is_deployed and exclude:
        listed = present.get("exclude") or []
        listed = [listed] if isinstance(listed, str) else listed
        wanted["exclude",] = [*listed, *(pattern for pattern in dict.fromkeys(exclude) if pattern not in listed)]
    wanted["stacks", file.name, "files"] = [*file.paths, overlay_path(file)]
    for path, value in wanted.items():
        comment = "" if path[0] in present else _SETTING_COMMENTS[path[0]]
        existing = with_value(existing, SETTINGS_FILE, Edit(path, value, comment))
    return existing


def docker_ignore_lines(application: Application, paths: Iterable[str]) -> Mapping[str, list[str]]:
    """Return the lines that keep `.stackd.yaml`, the stack's files and `paths` out of the builds, by ignore file."""
    repository = application.repository
    lines: dict[str, list[str]] = {}
    for path in dict.fromkeys((SETTINGS_FILE, *application.file.paths, *paths)):
        for build in application.builds:
            if not contains(build.context, path) or build.ignores(repository, path):
                continue
            line = relative(path, build.context)
            if not _is_named_in_dockerfile(application, line):
                lines.setdefault(build.ignore_file(repository), []).append(line)
    return {file: list(dict.fromkeys(found)) for file, found in lines.items()}


def _is_named_in_dockerfile(application: Application, path: str) -> bool:
    """Return True if any Dockerfile needs a file. That includes those that only the laptop builds."""
    repository = application.repository
    dockerfiles = {build.dockerfile for build in application.builds}
    dockerfiles.update(file for file in repository.files_in("") if "dockerfile" in posixpath.basename(file).lower())
    for dockerfile in dockerfiles:
        text = re.sub(r"(?m)^\s*#.*", "", repository.text(dockerfile))
        names = [posixpath.basename(word) for word in re.findall(r"[\w./*-]+", text)]
        if any(fnmatchcase(posixpath.basename(path), name) for name in names if not name.endswith("*")):
            return True
    return False
