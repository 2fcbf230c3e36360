"""Stacks that `.stackd.yaml` declares as a list of files, as in `docker stack deploy -c base.yml -c prod.yml`. Does no I/O.

A listed file is no stack by itself. Several stacks may list the same file, so the first path doesn't identify a stack.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from stackd.gitops.layout.discovery import SUFFIXES, StackFile
from stackd.gitops.settings.file import SourceSettings


def declared_stacks(settings: SourceSettings, exists: Callable[[str], bool]) -> list[StackFile]:
    """Return the stacks that have `files`. Each file is followed by its environment's overlay, unless the list has that."""

    def with_overlays(files: Sequence[str]) -> Iterator[str]:
        for path in files:
            overlays = [settings.environment.overlay_of(path, suffix) for suffix in SUFFIXES if settings.environment.name]
            yield from (path, *[one for one in overlays if one not in files and exists(one)][:1])

    lists = {name: tuple(with_overlays(rules.files)) for name, rules in settings.stacks.items() if rules.files}
    return [
        StackFile(paths[0], name, is_renamed=True, is_listed=True, overrides=paths[1:], is_declared=True)
        for name, paths in lists.items()
    ]


def stacks_at(declared: Sequence[StackFile], place: str) -> tuple[list[StackFile], list[StackFile]]:
    """Return the stacks that the file or directory `place` stands for, and those that only share a file there with others."""
    users = Counter(path for one in declared for path in one.paths)
    own: list[StackFile] = []
    sharing: list[StackFile] = []
    for one in declared:
        if inside := [path for path in one.paths if f"{path}/".startswith(f"{place}/")]:
            is_own = len(inside) == len(one.paths) or any(users[path] == 1 for path in inside)
            (own if is_own else sharing).append(one)
    return own, sharing
