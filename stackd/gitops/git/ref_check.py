"""Finds out without starting git that a remote's refs are still as git last listed them (design/sources).

A branch that has moved is fetched at once. Any other result leaves the listing to git, which alone reports errors.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial

from stackd.gitops.git.credentials import Credentials
from stackd.gitops.git.https_refs import HttpsRefs, needs_git
from stackd.gitops.git.local_refs import list_local_refs, read_local_refs
from stackd.gitops.git.remote import Remote
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

TIMEOUT_SECONDS = 2.0

POLLS_AFTER_FAILURE = 20
"""Number of polls that are left to git after a failed check. A server may redirect, or lack version 2 of the protocol."""

_ListRefs = Callable[[], dict[str, str]]


class RefCheck:
    """The checks of one remote. `environment` is the one that git runs with."""

    def __init__(self, remote: Remote, credentials: Credentials, environment: Mapping[str, str]) -> None:
        self._remote = remote
        self._https = None if needs_git(remote, environment) else HttpsRefs(remote, credentials, environment, TIMEOUT_SECONDS)
        self._polls_to_skip = 0
        self._listing: Future[dict[str, str]] | None = None

    async def refresh(self, names: Sequence[str], known: Mapping[str, str]) -> dict[str, str] | None:
        """Return `known` with the present commit of each branch among `names`, or None if git must list the refs."""
        if known.keys().isdisjoint(names):
            return None
        listed = await self._list(self._choose_listing(names, known, partial(read_local_refs, names=names)))
        if listed is None:
            return None
        refs = dict(known)
        for name in names:
            if listed.get(name) == known.get(name):
                continue
            is_branch = name == "HEAD" or name.startswith("refs/heads/")
            has_moved = len(listed.get(name, "")) == len(known.get(name, ""))  # neither new nor deleted
            is_object_id = re.fullmatch("[0-9a-f]+", listed.get(name, "")) is not None
            if not (is_branch and has_moved and is_object_id):
                return None
            refs[name] = listed[name]
        return refs

    async def is_unchanged(self, prefix: str, known: Mapping[str, str]) -> bool:
        """Return True if the refs that begin with `prefix` are certain to be those in `known`."""
        return await self._list(self._choose_listing([prefix], known, partial(list_local_refs, prefix=prefix))) == known

    async def _list(self, list_refs: _ListRefs | None) -> dict[str, str] | None:
        if list_refs is None:
            return None
        if self._polls_to_skip:
            self._polls_to_skip -= 1
            return None
        if self._listing is not None and not self._listing.done():
            return None
        try:
            self._listing = run_detached(list_refs, "git refs")
            async with asyncio.timeout(TIMEOUT_SECONDS):
                return await asyncio.wrap_future(self._listing)
        except (OSError, ValueError, RuntimeError) as error:  # RuntimeError: no thread could be started
            log.info("cannot list the refs directly, so git does: repository=%s error=%r", self._remote.name, error)
            self._polls_to_skip = POLLS_AFTER_FAILURE
            return None

    def _choose_listing(
        self, names: Sequence[str], known: Mapping[str, str], read_local: Callable[[str], dict[str, str]]
    ) -> _ListRefs | None:
        if directories := self._remote.local_directories():
            return partial(read_local, directories[0])
        if self._https is not None:
            is_sha256 = any(len(object_id) == 64 for object_id in known.values())
            return partial(self._https.request, names, is_sha256=is_sha256)
        return None
