"""The leader's loop that tells the engine which pull requests are open, and keeps one comment on each (design/sources).

A pull request that a list lacks is looked up by its number, because pages shift while they are read.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial

from stackd.base.errors import Retry, StackdError
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.time import MINUTE, SECOND, Clock, Instant, after
from stackd.engine.admit.inputs import ReportPullRequests
from stackd.engine.state.model import Source
from stackd.engine.state.sources.previews import MAX_POLL_INTERVAL, preview_source_name, previews_of
from stackd.engine.state.values.source_previews import PreviewSettings
from stackd.manager.core.controller import Controller
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.writer import Writer
from stackd.manager.notify.application_states import current_status
from stackd.manager.notify.pull_requests import CHECK_SECONDS, comment_marker
from stackd.manager.previews.comments import absent_comment, displaced_comment, preview_comment
from stackd.manager.previews.failures import has_failed
from stackd.manager.previews.forge import open_forge
from stackd.manager.views.applications.previews import pull_request_previews
from stackd.notify.http_post import RateLimited
from stackd.notify.pull_requests import DocumentCache, ForgeClient, PullRequest
from stackd.redaction.render import public_message
from stackd.redaction.running_values import mask_of_stacks

log = logging.getLogger(__name__)

MAX_WAITING_COMMENTS = 5
"""Number of pull requests that are told that they wait for a place. A repository may have hundreds of old ones."""


@dataclass(slots=True)
class _Progress:
    """The work of this leader for one source. `posted` has the comments by pull request, or "" for one that is due.

    `failures` has the last comment of each failed preview, whose records go once it loses its place.
    """

    not_before: Instant = Instant(0)
    settings: PreviewSettings | None = None
    location: str = ""
    client: ForgeClient | None = None
    cache: DocumentCache = field(default_factory=DocumentCache)
    posted: dict[int, str] = field(default_factory=dict)
    failures: dict[int, str] = field(default_factory=dict)


class PullRequestPreviews:
    """Follows the pull requests of each source that has previews."""

    def __init__(self, writer: Writer, keys: BlobSealer, clock: Clock, off_loop: OffLoop = asyncio.to_thread) -> None:
        self._writer = writer
        self._keys = keys
        self._clock = clock
        self._off_loop = off_loop
        self._progress: defaultdict[str, _Progress] = defaultdict(_Progress)
        self.controller = Controller("previews", self.reconcile, (), CHECK_SECONDS)

    async def reconcile(self) -> None:
        enabled = {source.name for source in self._writer.view.sources.values() if source.previews is not None}
        for name in sorted(enabled | self._progress.keys()):
            self.controller.start_job(name, partial(self.update, name))

    async def update(self, name: str) -> None:
        """Bring a source's previews and their comments up to date, if that is due. A forge's error goes into its status."""
        source = self._writer.view.sources.get(name)
        progress = self._progress[name]
        if source is None or source.previews is None or progress.location not in ("", source.location):
            del self._progress[name]
            await self._comment(name, progress, {})
            return
        is_due = self._clock.now() >= progress.not_before or progress.settings != source.previews
        if source.suspension is not None or not is_due:
            return
        progress.settings = source.previews
        progress.location = source.location
        progress.not_before = after(self._clock.now(), min(source.interval_ns or MAX_POLL_INTERVAL, MAX_POLL_INTERVAL))
        for number in previews_of(self._writer.view, name):
            progress.posted.setdefault(number, "")
        failure = ""
        try:
            progress.client = open_forge(self._writer.view, self._keys, source, source.previews, progress.cache)
            opened = await self._follow(source, progress, progress.client)
            await self._comment(name, progress, self._comments(name, progress, opened))
        except StackdError as error:
            log.info("failed to follow pull requests: source=%s reason=%s", name, error.message)
            failure = error.message
            delay = int(error.seconds * SECOND) if isinstance(error, RateLimited) else MINUTE
            progress.not_before = after(self._clock.now(), delay)
        await self._writer.submit(ReportPullRequests(source=name, location=source.location, error=failure))

    async def _follow(self, source: Source, progress: _Progress, client: ForgeClient) -> list[int]:
        """Report the open and the closed pull requests, and return the numbers of the former, newest first."""
        pulls: list[PullRequest] = await self._off_loop(client.open_pull_requests)
        refs = {pull.number: f"refs/heads/{pull.branch}" for pull in pulls if not pull.is_fork}
        closed = []
        errors = []
        for number in sorted(previews_of(self._writer.view, source.name).keys() - refs.keys()):
            try:
                if await self._off_loop(client.is_closed, number):
                    closed.append(number)
            except RateLimited:
                raise
            except StackdError as error:  # one that the forge can't load must not hold up the others
                errors.append(error)
        opened = tuple(sorted(refs.items(), reverse=True))
        view = self._writer.view
        previews = previews_of(view, source.name)
        failed = tuple(number for number in sorted(previews.keys() & refs.keys()) if has_failed(view, previews[number]))
        if failed and refs.keys() - previews.keys():
            progress.failures |= self._preview_comments(source.name)
        progress.failures = {number: text for number, text in progress.failures.items() if number in refs}
        report = ReportPullRequests(
            source=source.name,
            location=source.location,
            opened=opened,
            closed=tuple(closed),
            commits=tuple((pull.number, pull.commit[:COMMIT_DIGITS]) for pull in pulls if not pull.is_fork),
            failed=failed,
        )
        await self._writer.execute(report)
        if errors:
            raise errors[0]
        return [number for number, _ in opened]

    def _preview_comments(self, parent: str) -> dict[int, str]:
        view = self._writer.view
        comments = {}
        if previews_of(view, parent):
            hostnames = [status.description.hostname for status in view.node_statuses.values()]
            for preview in pull_request_previews(view, current_status(self._writer), parent):
                mask = mask_of_stacks(view, preview.stacks, self._keys.open_blob)
                comments[preview.number] = preview_comment(preview, partial(public_message, mask=mask), hostnames)
        return comments

    def _comments(self, parent: str, progress: _Progress, opened: list[int]) -> dict[int, str]:
        view = self._writer.view
        comments = self._preview_comments(parent)
        status = view.source_statuses.get(parent)
        displaced = dict(status.preview_queue.failed) if status is not None and status.preview_queue is not None else {}
        for number in displaced.keys() & progress.failures.keys():  # an earlier leader's comments stay as they are
            comments[number] = displaced_comment(progress.failures[number])
        waiting = [number for number in opened if number not in comments and number not in displaced]
        for position, number in enumerate(waiting):
            if position >= MAX_WAITING_COMMENTS and number not in progress.posted:
                continue
            name = preview_source_name(parent, number)
            why = "another source has this name" if name in view.sources else "waiting until another pull request is closed"
            comments[number] = absent_comment(name, why)
        return comments

    async def _comment(self, parent: str, progress: _Progress, comments: dict[int, str]) -> None:
        """Post the comments that have changed, and mark all others as removed. Raises the first StackdError."""
        if progress.client is None:
            return
        errors = []
        for number in sorted(comments.keys() | progress.posted.keys()):
            text = comments.get(number) or absent_comment(preview_source_name(parent, number), "removed")
            if progress.posted.get(number) == text:
                continue
            progress.posted[number] = ""
            try:
                await self._put_comment(progress.client, parent, number, text)
                progress.posted[number] = text
            except RateLimited:
                raise
            except StackdError as error:  # a locked pull request must not hold up the others
                if number in comments or error.retry is not Retry.NEVER:
                    errors.append(error)
                    continue
            if number not in comments:
                del progress.posted[number]
        if errors:
            raise errors[0]

    async def _put_comment(self, client: ForgeClient, parent: str, number: int, text: str) -> None:
        marker = comment_marker(self._keys, "preview", parent, number)
        body = f"{marker}\n{text}"
        existing = await self._off_loop(client.find_comment, number, marker)
        if existing is None or existing.body != body:
            await self._off_loop(client.put_comment, number, existing, body)
