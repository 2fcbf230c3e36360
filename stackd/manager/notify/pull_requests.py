"""The leader's controller that plans the open pull requests of git sources, and posts each plan as a status and a comment.

Nothing is stored: a comment is found again by a marker in its text, so a new leader edits the same one.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from stackd.api.control.plans import PlanSourceRequest
from stackd.base.errors import Refused, StackdError
from stackd.base.refs import target_branch
from stackd.base.time import MINUTE, SECOND, Clock, Instant, after
from stackd.engine.state.model import Source
from stackd.engine.state.releases.base_version import base_version
from stackd.engine.state.values import NotificationSettings, SourceKind
from stackd.gitops.snapshot import Preview
from stackd.manager.core.controller import Controller
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.source_secrets import unseal_credentials
from stackd.manager.core.writer import Writer
from stackd.manager.notify.plan_report import FORK_REPORT, PlanReport, comment_text, error_report, plan_report
from stackd.manager.notify.sender import forge_token
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.views.sources.commits import source_chain
from stackd.notify.commit_status import CommitStatus, Outcome, detect_forge, repository_api
from stackd.notify.http_post import RateLimited
from stackd.notify.pull_requests import DocumentCache, ForgeClient, PullRequest, StatusTarget

log = logging.getLogger(__name__)

CHECK_SECONDS = 5.0
DEFAULT_INTERVAL = 30 * SECOND
MAX_INTERVAL = 5 * MINUTE
"""Pull requests are listed at the source's poll interval, but at least this often, because no webhook announces them."""

REPLAN_INTERVAL = 15 * MINUTE
"""Interval at which unchanged pull requests are planned again, for changes of nodes, secrets and image tags."""

PLANS_PER_FETCH = 24
"""Intervals for which an unchanged pull request that passes isn't fetched again. One that fails is, as it may lack a key."""

LOOKS_FOR_PIPELINE = 3
"""Polls at which a merge request is read after a new pipeline is listed. GitLab links the two in the background."""

MAX_FAILED_RETRIES = 3
"""Pull requests that may fail again in one poll. The other failed ones wait, since a token without rights fails for all."""


@dataclass(slots=True)
class _Planned:
    """The work done for one commit of a pull request. `merge` and `report` are kept with the inputs that they came from.

    `read_at` is the number of the last poll that has sent a request for it. `looks_left` counts the polls at which it is still
    read, because `target` is older than the newest `pipeline`.
    """

    merge: tuple[object, Preview | Refused] | None = None
    report: tuple[object, PlanReport] | None = None
    fetched_in: int = 0
    """The number of the `REPLAN_INTERVAL` in which `merge` was read."""
    posted: object = None
    target: StatusTarget | None = None
    read_at: int = 0
    has_failed: bool = False
    pipeline: int = 0
    looks_left: int = 0

    def notice_pipeline(self, pipeline: int) -> None:
        if pipeline > self.pipeline:
            self.pipeline = pipeline
            self.looks_left = LOOKS_FOR_PIPELINE

    @property
    def awaits_pipeline(self) -> bool:
        return self.looks_left > 0 and (self.target is None or self.target.id < self.pipeline)


@dataclass(slots=True)
class _Progress:
    """The state of planning one git source's pull requests, and when to list them again."""

    not_before: Instant = Instant(0)
    pulls: dict[PullRequest, _Planned] = field(default_factory=dict)
    cache: DocumentCache = field(default_factory=DocumentCache)
    polls: int = 0


class PullRequestPlans:
    """Posts a deployment plan on each open pull request, and computes it again when the pull request, its target branch or the
    cluster has changed. `on_result` gets the name of the source and the error, or None, after each attempt.
    """

    def __init__(
        self,
        writer: Writer,
        keys: BlobSealer,
        clock: Clock,
        planner: SourcePlanner,
        on_result: Callable[[str, StackdError | None], None],
        off_loop: OffLoop = asyncio.to_thread,
    ) -> None:
        self._writer = writer
        self._keys = keys
        self._clock = clock
        self._planner = planner
        self._on_result = on_result
        self._off_loop = off_loop
        self._progress: defaultdict[str, _Progress] = defaultdict(_Progress)
        self.controller = Controller("pull-requests", self.reconcile, (), CHECK_SECONDS)

    async def reconcile(self) -> None:
        view = self._writer.view
        for source in view.sources.values():
            status = view.source_statuses.get(source.name)
            if source.kind is not SourceKind.GIT or status is None or not status.outlets.pull_requests:
                self._progress.pop(source.name, None)
            elif self._clock.now() >= self._progress[source.name].not_before:
                self.controller.start_job(source.name, partial(self.update, source, status.outlets))

    async def update(self, source: Source, settings: NotificationSettings) -> None:
        """Bring the deployment plans that are posted on a git source's pull requests up to date. Raises the first StackdError
        from the git host's API.
        """
        progress, delay = self._progress[source.name], min(source.interval_ns or DEFAULT_INTERVAL, MAX_INTERVAL)
        try:
            await self._update_all(source, settings, progress)
        except StackdError as error:
            log.warning("failed to post plans on pull requests: source=%s reason=%s", source.name, error.message)
            delay = max(delay, int(error.seconds * SECOND) if isinstance(error, RateLimited) else MINUTE)
            self._on_result(source.name, error)
            raise
        else:
            self._on_result(source.name, None)
        finally:
            progress.not_before = after(self._clock.now(), delay)

    async def _update_all(self, source: Source, settings: NotificationSettings, progress: _Progress) -> None:
        token = forge_token(self._writer.view, self._keys, source, settings)
        api = repository_api(detect_forge(source.location, settings.forge or ""), source.location, token, settings.api)
        client = ForgeClient(api, unseal_credentials(source, self._keys).authority, progress.cache)
        found: list[PullRequest] = await self._off_loop(client.open_pull_requests)
        target = target_branch(source.ref) or (await self._off_loop(client.default_branch) if found else "")
        pulls = [one for one in found if one.target == target]
        pulls += await self._off_loop(client.merge_queue, target) if pulls else ()
        progress.pulls = {one: progress.pulls.get(one) or _Planned() for one in pulls}
        progress.polls += 1
        for pull, pipeline in (await self._off_loop(client.newest_pipelines, pulls)).items():
            progress.pulls[pull].notice_pipeline(pipeline)
        in_turn = sorted(progress.pulls.items(), key=lambda item: (item[1].has_failed, item[1].read_at))
        errors: list[Exception] = []
        failed_retries = 0
        for index, (pull, planned) in enumerate(in_turn):
            if failed_retries == MAX_FAILED_RETRIES:
                break
            try:
                report = await self._report_of(source, pull, planned)
                is_posted = planned.posted == (settings.pull_requests, planned.target, report)
                # One is read in any case, for a pipeline that the list has missed. That is a request only on GitLab.
                if index == 0 or planned.awaits_pipeline or not is_posted:
                    planned.read_at = progress.polls
                    await self._post(client, source, settings.pull_requests, pull, planned, report)
                planned.has_failed = False
            except RateLimited:
                raise
            except Exception as error:  # a locked pull request, or a bug that one triggers, must not block the others
                errors.append(error)
                failed_retries += planned.has_failed
                planned.has_failed = True
                planned.read_at = progress.polls
        if errors:
            raise min(errors, key=lambda error: isinstance(error, StackdError))  # an internal error first

    async def _post(
        self, client: ForgeClient, source: Source, mode: str, pull: PullRequest, planned: _Planned, report: PlanReport
    ) -> None:
        """Find out where a pull request's status belongs, and post the report unless it is there."""
        target = planned.target = await self._off_loop(client.status_target, pull)
        planned.looks_left = max(planned.looks_left - 1, 0)
        if planned.posted == (mode, target, report):
            return
        planned.posted = None
        if mode == "comment" and not (pull.is_fork or pull.is_queued):
            await self._put_comment(client, source, pull, report)
        if target is not None:
            status = CommitStatus(target.sha, report.outcome, report.summary, pipeline=target.id)
            await self._off_loop(client.post_status, f"{source.name}/plan", status)
        planned.posted = mode, target, report

    async def _report_of(self, source: Source, pull: PullRequest, planned: _Planned) -> PlanReport:
        """Plan a pull request again if the cluster has changed, but rarely fetch it again unless its target branch has."""
        if pull.is_fork:
            return FORK_REPORT
        view = self._writer.view
        branch = view.source_statuses.get(source_chain(view, source)[-1].name)
        of_git = (source, branch.seen if branch else "")
        interval = self._clock.now() // REPLAN_INTERVAL
        inputs = (of_git, interval, base_version(view))
        if planned.report is not None and planned.report[0] == inputs:
            return planned.report[1]
        request = PlanSourceRequest(source=source.name, ref=f"refs/heads/{pull.branch}", commit=pull.commit)
        has_passed = planned.report is not None and planned.report[1].outcome is Outcome.DONE
        is_old = interval - planned.fetched_in >= (PLANS_PER_FETCH if has_passed else 1)
        try:
            if planned.merge is None or planned.merge[0] != of_git or is_old:
                planned.merge = of_git, await self._merge(source, request.ref)
                planned.fetched_in = interval
            if isinstance(merge := planned.merge[1], Refused):
                report = error_report(merge)
            else:
                report = plan_report(await self._planner.plan(request, values=False, preview=merge))
        except StackdError as error:
            log.info("failed to plan a pull request: source=%s number=%d code=%s", source.name, pull.number, error.code)
            report = error_report(error)
        if report.outcome is Outcome.WAITING:
            planned.merge = None
        else:
            planned.report = inputs, report
        return report

    async def _merge(self, source: Source, ref: str) -> Preview | Refused:
        """Fetch and merge a branch. A conflict is returned, because fetching the same commits again would repeat it."""
        try:
            return await self._planner.previews.read(source, ref)
        except Refused as error:
            return error

    async def _put_comment(self, client: ForgeClient, source: Source, pull: PullRequest, report: PlanReport) -> None:
        """Add or edit the pull request comment that shows the deployment plan."""
        marker = comment_marker(self._keys, "plan", source.name, pull.number)
        hostnames = [one.description.hostname for one in self._writer.view.node_statuses.values()]
        text = comment_text(marker, source.name, report, hostnames)
        existing = await self._off_loop(client.find_comment, pull.number, marker)
        if existing.body != text if existing is not None else report.lines:
            await self._off_loop(client.put_comment, pull.number, existing, text)


def comment_marker(keys: BlobSealer, topic: str, source: str, number: int) -> str:
    """Return the first line of a comment. It is derived from a secret key, so that nobody else can post it first."""
    key = keys.secret_digest(f"{topic} comment {source} {number}".encode())
    return f"<!-- stackd {topic} {key[-16:]} -->"
