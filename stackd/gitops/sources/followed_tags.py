"""Finds the release tag that a source should deploy."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.base.errors import StackdError
from stackd.gitops.git.mirror import GitMirror
from stackd.gitops.git.ref_check import RefCheck
from stackd.gitops.git.tag_selector import NO_TAG, PEELED, PRERELEASES, TAG_REFS, RunningTag, Tag, TagListing, TagSelector

FindRunningTag = Callable[[], RunningTag | None]


class FollowedTags:
    """The selected tags of one remote. They are ranked again only when their list has changed."""

    def __init__(self, selector: TagSelector, git: GitMirror, ref_check: RefCheck, find_running: FindRunningTag) -> None:
        self._selector = selector
        self._git = git
        self._ref_check = ref_check
        self._find_running = find_running
        self._listed: dict[str, str] | None = None
        self.listing: TagListing | None = None
        """The tags as they were last listed, even if none of them could be chosen."""

    async def choose(self) -> Tag:
        """Return the highest tag. Raises StackdError `source.git.*`, NO_TAG or DOWNGRADE."""
        await self._refresh()
        selector = self._selector
        if self.listing is None or not self.listing.selected:
            hint = f"push a tag that matches, in the form {selector.prefix}MAJOR.MINOR.PATCH{selector.suffix}"
            if not selector.has_prereleases:
                hint += f'; pre-releases count only with the word "{PRERELEASES}" in the ref'
            raise StackdError(NO_TAG, f'no tag in the repository matches "{selector.ref}"', hint=hint)
        highest = self.listing.selected[0]
        if (running := self._find_running()) is not None:
            selector.check_no_downgrade(highest, running)
        return highest

    async def _refresh(self) -> None:
        prefix = TAG_REFS + self._selector.prefix
        earlier = self._listed
        if earlier is not None and await self._ref_check.is_unchanged(prefix, earlier):
            return
        self._listed = None  # after a failure, only git can tell that the remote works again
        refs = await self._git.remote_refs(f"{prefix}*")
        listed = {name: refs[name] for name in refs if name.startswith(prefix) and not name.endswith(PEELED)}
        if listed != earlier:
            self.listing = await asyncio.to_thread(self._selector.list_tags, refs)
        self._listed = listed
