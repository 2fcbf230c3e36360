"""Notices that the tag of a build's base image has moved (design/builds)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import NamedTuple

from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.releases.holds import holds_of
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.engine.state.view import View


class UsedBase(NamedTuple):
    tag: str
    digests: frozenset[str]


class BaseUpdates:
    """Remembers which bases were outdated at the last check. A later build has other digests, so it isn't among them."""

    def __init__(self) -> None:
        self._outdated: set[UsedBase] = set()

    async def check(self, view: View, look_up: Callable[[str], Awaitable[TagLookup]]) -> None:
        """Ask the registries. A lookup that fails changes nothing."""
        tags = sorted({base.tag for _, base in used_bases(view)})
        self.note(view, {tag: (await look_up(tag)).digest for tag in tags})

    def note(self, view: View, latest: Mapping[str, str]) -> None:
        """Take in the present digests of some tags. That of a failed lookup is empty."""
        used = {base for _, base in used_bases(view)}
        answered = {base for base in used if latest.get(base.tag)}
        self._outdated &= used - answered
        self._outdated |= {base for base in answered if latest[base.tag] not in base.digests}

    def outdated(self, view: View) -> list[tuple[Build, str]]:
        """Return each build with the tag of a base image that has moved since."""
        if not self._outdated:
            return []
        return [(build, base.tag) for build, base in used_bases(view) if base in self._outdated]


def used_bases(view: View) -> Iterator[tuple[Build, UsedBase]]:
    for build in _rebuildable(view):
        pairs = build.images[-1].base_digests
        for tag in dict(pairs):
            yield build, UsedBase(tag, frozenset(digest for name, digest in pairs if name == tag))


def _rebuildable(view: View) -> Iterator[Build]:
    """Yield the builds that `sync --rebuild` accepts. A promoted image is rebuilt, and reported, in the source before."""
    for source in view.sources.values():
        if source.suspension is not None:
            continue
        held = {hold.stack for hold in holds_of(view, source)}
        for build in builds_of(view, source.name):
            if build.is_promoted or build.stack in held:
                continue
            if build.is_current and build.state is BuildState.BUILT and build.images:
                yield build
