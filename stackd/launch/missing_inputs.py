"""Finds the files that a Dockerfile copies and git doesn't have. A laptop builds with them, and the server can't."""

from __future__ import annotations

import re
from pathlib import PurePosixPath

from stackd.launch.application import Application, Build
from stackd.launch.findings import Findings
from stackd.launch.implicit_env_files import is_env_file
from stackd.launch.repository import Repository, contains, joined

_WILDCARD = re.compile(r"(^|/)[^/]*[*?\[].*")
_NOT_A_PATH = re.compile(r"[:$<\\]")


def check_inputs(application: Application, findings: Findings) -> None:
    repository = application.repository
    seen = set()
    for service in application.services.values():
        build = service.build
        if build is None:
            continue
        for path in _missing_paths(repository, build):
            if path in seen:
                continue
            seen.add(path)
            remedy = "Make it in the Dockerfile, or commit it"
            if any(contains(untracked, path) for untracked in repository.untracked):
                remedy += f" with `git add --force {path}`"
            text = f"{build.dockerfile} copies {path}, which git doesn't have, and the server gets only commits. {remedy}."
            findings.obstruct(f"{service.name}.copy:{path}", text, remedy=f"make {path} in the Dockerfile, or commit it")


def _missing_paths(repository: Repository, build: Build) -> list[str]:
    """Return the missing sources. A wildcard may match nothing, but its folder must exist."""
    written = repository.text(build.dockerfile)
    paths = []
    for source in build.image.inputs:
        is_literal = source in written and not _NOT_A_PATH.search(source)  # an argument may change any other
        if not is_literal or is_env_file(source):  # env files have their own findings
            continue
        path = joined(build.context, _WILDCARD.sub("", source))
        # A link or a submodule is one entry, whatever lies below it.
        has_entry = any(repository.has_file(str(place)) for place in (path, *PurePosixPath(path).parents))
        if path and not has_entry and not repository.files_in(path):
            paths.append(path)
    return paths
