"""Finds out which digest each base image had in a build, so that the leader can tell when its tag moves. No I/O.

The registry can't supply the digests, because Docker may have used an older local copy.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from stackd.base.records import Pairs
from stackd.images.reference import has_repository_of, is_pulled
from stackd.spec.syntax.shorthand import tagged_name

_FROM_STEP = re.compile(r"#\d+ (?:\[[^\]]*\] )?FROM (\S+)@(sha256:[0-9a-f]{64})")
"""The title of a step. What a RUN step prints starts with a time instead."""


class BaseDigests:
    """The digests of those of a build's `images` that are named by a tag."""

    def __init__(self, images: Iterable[str]) -> None:
        self.tags = sorted({tagged_name(image) for image in images if "@" not in image})
        self._digests: dict[str, list[str]] = {}

    def read_line(self, line: str) -> None:
        """Take a digest from BuildKit's output, which is the only record of an image that it has pulled itself."""
        found = _FROM_STEP.fullmatch(line)
        if found is not None and tagged_name(found[1]) in self.tags:
            self._digests[tagged_name(found[1])] = [found[2]]

    def read_details(self, tag: str, details: Mapping[str, Any]) -> None:
        """Add the digests of an image that Docker has. It keeps several if only the other platforms' images have changed."""
        if not is_pulled(tag, details):
            self._digests.pop(tag, None)
            return
        for name in details.get("RepoDigests") or ():
            if has_repository_of(tag, [name]):
                self._digests.setdefault(tag, []).append(name.partition("@")[2])

    def pairs(self) -> Pairs:
        return tuple(sorted({(tag, digest) for tag, digests in self._digests.items() for digest in digests}))
