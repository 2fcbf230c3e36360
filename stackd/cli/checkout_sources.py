"""Finds the sources and stacks that deploy the git checkout around the working directory.

Outside a checkout, nothing here runs git or imports more, so that commands start as fast as without it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from stackd.api.views import SourceView


def current_checkout() -> Path | None:
    """Return the root of the git checkout that contains the working directory, or None."""
    try:
        here = Path.cwd()
    except FileNotFoundError:  # the directory was deleted
        return None
    return next((folder for folder in (here, *here.parents) if _is_checkout(folder)), None)


def _is_checkout(folder: Path) -> bool:
    return os.path.exists(folder / ".git")


def sources_of(top: Path, sources: Iterable[SourceView]) -> list[SourceView]:
    """Return the git sources that deploy the checkout `top`, without previews."""
    candidates = [source for source in sources if source.kind == "git" and not source.preview_of]
    if not candidates:
        return []
    from stackd.cli.local_repository import has_fetched, repositories_of
    from stackd.gitops.git.remote import repository_of

    known = repositories_of(top)
    if by_location := [source for source in candidates if repository_of(source.location) in known]:
        return by_location
    # The cluster may reach the repository under another name.
    return [source for source in candidates if has_fetched(top, source.seen)]


def sources_here(sources: Iterable[SourceView]) -> list[SourceView]:
    """Return the checkout's sources. If some deploy a folder around the working directory, only the innermost count."""
    top = current_checkout()
    if top is None:
        return []
    found = sources_of(top, sources)
    around = [source for source in found if Path.cwd().is_relative_to(folder_of(top, source))]
    depth = max((len(folder_of(top, source).parts) for source in around), default=0)
    return [source for source in around if len(folder_of(top, source).parts) == depth] or found


def folder_of(top: Path, source: SourceView) -> Path:
    """Return the folder of the checkout `top` that a source deploys."""
    return top / source.path.strip("/")


def stacks_here(sources: Iterable[SourceView]) -> list[str]:
    """Return the stacks of the checkout's sources. In a folder that is named after one of them, that one is meant."""
    top = current_checkout()
    if top is None:
        return []
    stacks = sorted(stack for source in sources_here(sources) for stack in source.stacks)
    folders = Path.cwd().relative_to(top).parts
    return [stack for stack in stacks if stack in folders] or stacks
