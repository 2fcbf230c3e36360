"""Finds the git repository of each stack file, so that the cluster can tell projects with the same name apart."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from pathlib import Path

from stackd.api.control.service import StackOrigin
from stackd.cli.local_repository import remotes_of, repository_root
from stackd.cli.stack_loading import StackFile


def stack_origins(files: Iterable[StackFile]) -> tuple[StackOrigin, ...]:
    """Return the origins of those files that are inside a repository."""
    remotes = cache(remotes_of)
    origins = []
    for file in files:
        if file.inputs is None:
            continue
        top = repository_root(Path(file.folder).resolve())
        if top is not None:
            origins.append(
                StackOrigin(stack=file.spec.name, checkout=str(top), remotes=remotes(top), is_name_guessed=file.is_name_guessed)
            )
    return tuple(origins)
