"""The leader's delivery of notifications and commit statuses.

A notification is recorded in the store after it was sent. A failed delivery is retried every minute: for an hour, or,
if a problem has reached no target at all, for as long as it lasts. Commit statuses wait for the end of a forge's rate limit.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Protocol
from urllib.parse import quote

from stackd.api.views import ProblemView
from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest
from stackd.base.levels import downgrade
from stackd.base.masking import Mask
from stackd.base.time import SECOND, Clock
from stackd.engine.admit.inputs import ReportNotifications
from stackd.engine.admit.policy.isolation import may_share
from stackd.engine.state.model import Cluster, Revision, Service, Source
from stackd.engine.state.model.builds import Build
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.model.outcomes import ServiceOutcome
from stackd.engine.state.sources.ownership import is_cluster_credential, is_foreign_secret
from stackd.engine.state.status import NodeStatus, Rollout, SourceStatus, TaskStatus, Volume
from stackd.engine.state.values import NodeState, NotificationSettings, SentNotification
from stackd.engine.state.view import View
from stackd.manager.core.controller import Controller
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.core.source_secrets import unseal_credentials
from stackd.manager.core.writer import Writer
from stackd.manager.notify.application_states import current_applications, with_states
from stackd.manager.notify.approval_plans import with_plans
from stackd.manager.notify.attempts import Attempts, Undelivered
from stackd.manager.notify.pending import statuses_due, with_statuses, without_statuses
from stackd.manager.notify.schedule import DueNotifications, NotificationSchedule
from stackd.manager.notify.topics import (
    CLUSTER,
    channels_of,
    targets_of,
    topics_for_channel,
    topics_of,
    unsettled_groups,
)
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.problem_list import current_problems
from stackd.notify.commit_status import CommitStatus, build_status_request, detect_forge, is_duplicate_status
from stackd.notify.http_post import PostRequest, send
from stackd.notify.message import Notification
from stackd.notify.targets import deliver
from stackd.redaction.render import public_notification, public_status
from stackd.redaction.running_values import mask_of_stacks

log = logging.getLogger(__name__)

DEBOUNCE_SECONDS = 5.0
"""Delay between a state change and sending notifications. Problems that resolve within it are not reported, and simultaneous
events share one message.
"""

MAX_BUSY_SHARE = 0.025
"""Share of the leader's time that listing the problems may take. In a very large cluster, it lengthens the delay."""

NOTIFY_INTERVAL_SECONDS = 60.0
"""Interval between notification checks while the state is unchanged, for retries and for problems that arise with time."""

NOTIFY_WATCHES = (
    Source,
    SourceStatus,
    Build,
    Revision,
    Service,
    ServiceOutcome,
    Rollout,
    TaskStatus,
    NodeStatus,
    Volume,
    Mirror,
    Cluster,
)
"""Record types whose changes can trigger a notification."""

_FORGE = ""
"""The target of commit statuses. The other targets are names of secrets."""

_PLAN_ERROR = "cannot post plans on pull requests: "


class Keys(Protocol):
    """Interface to the cluster key for decrypting the secrets that hold notification addresses and tokens."""

    def open_blob(self, sealed: bytes, digest: BlobDigest) -> bytes: ...


class _Channel:
    """The leader's state for the targets of one git source, or the cluster-wide ones."""

    def __init__(self, attempts: Attempts) -> None:
        self.attempts = attempts
        self.schedule = NotificationSchedule()
        self.has_stored_error = False
        self.unsaved: dict[tuple[SentNotification, ...], tuple[SentNotification, ...]] = {}
        """The records that could not be stored, as on a full disk, by the stored records that they replace."""
        self.underway: tuple[SentNotification, ...] = ()
        """The records of the new problems that the last pass hasn't finished sending."""


class NotificationSender:
    """Sends notifications about problems to users, and commit statuses to git forges. `deliver` and `send` do that
    with blocking calls, so `off_loop` runs them in threads. Messages link to the `dashboard`, if it has a URL.
    """

    def __init__(
        self,
        writer: Writer,
        keys: Keys,
        clock: Clock,
        *,
        deliver: Callable[[str, str, tuple[Notification, ...]], None] = deliver,
        send: Callable[[PostRequest, str], None] = send,
        off_loop: OffLoop = asyncio.to_thread,
        planner: SourcePlanner | None = None,
        dashboard: Callable[[], str] = str,
    ) -> None:
        self._dashboard = dashboard
        self._planner = planner
        self._writer = writer
        self._keys = keys
        self._clock = clock
        self._deliver = deliver
        self._send = send
        self._off_loop = off_loop
        self._states: defaultdict[str, _Channel] = defaultdict(lambda: _Channel(Attempts(clock, self.controller.wake)))
        self._listing_seconds = 0.0
        self._plan_errors: dict[str, str] = {}
        self.controller: Controller = Controller("notifications", self.reconcile, NOTIFY_WATCHES, NOTIFY_INTERVAL_SECONDS)

    async def reconcile(self) -> None:
        """Send all due notifications and commit statuses."""
        if not self._channels():
            return
        await asyncio.sleep(max(DEBOUNCE_SECONDS, min(self._listing_seconds / MAX_BUSY_SHARE, NOTIFY_INTERVAL_SECONDS)))
        show, began = ContainedViews.of(self._writer), self._clock.now()
        troubles = show.conditions()
        problems = current_problems(show, troubles)
        topics = topics_of(show.view, problems)
        unsettled = unsettled_groups(show.view, troubles, show.activity)
        unsettled |= {topic.group for topic in topics if topic.failure}  # a problem that is folded into another hasn't ended
        self._listing_seconds = (self._clock.now() - began) / SECOND
        urgent = {topic.group for topic in topics if topic.is_urgent}
        if any(troubles[service.id] and service.name not in urgent for service in show.view.services.values()):
            self.controller.wake()  # the severity of a service's problem rises with time, without any change of state
        for channel in self._channels():
            with self.controller.isolated(f"send the notifications of {label_of(channel)}", label_of(channel)):
                await self._notify_channel(channel, problems, unsettled)

    def report_plan_error(self, source: str, error: StackdError | None) -> None:
        """Record or clear the error from posting deployment plans on a git source's pull requests. The next reconcile pass
        stores it in the source's status, unless the source also has a notification delivery error.
        """
        text = f"{_PLAN_ERROR}{_error_text(error)}" if error is not None else ""
        if self._plan_errors.get(source) != text:
            self._plan_errors[source] = text
            self.controller.wake()

    @property
    def _view(self) -> View:
        return self._writer.view

    def _channels(self) -> list[str]:
        forges = [
            status.name
            for status in self._view.source_statuses.values()
            if status.outlets.forge is not None or status.outlets.pull_requests or status.untold.startswith(_PLAN_ERROR)
        ]
        return list(dict.fromkeys((*channels_of(self._view), *forges)))

    async def _notify_channel(self, channel: str, current: Sequence[ProblemView], unsettled: Container[str]) -> None:
        view, state, now = self._view, self._states[channel], self._clock.now()
        stored, former_error = stored_notifications(view, channel)
        if state.has_stored_error and not former_error:  # a test message has arrived, so the remembered errors are outdated
            state.attempts.end_delays()
        state.has_stored_error = bool(former_error)
        before = (*state.unsaved.get(stored, stored), *self._arrived_late(channel, state))
        known = without_statuses(before)
        if view.nodes_in(NodeState.UNKNOWN):  # after an election, the nodes have yet to repeat what they had reported
            unsettled = {one.subject for one in known}
        own = topics_for_channel(view, channel, current, known)
        found = state.schedule.due(own, unsettled, known, now)
        source, status = view.sources.get(channel), view.source_statuses.get(channel)
        has_forge = status is not None and status.outlets.forge is not None
        statuses = statuses_due(view, source, before, self._writer.deadline_time(), current) if source and has_forge else ()
        state.attempts.begin(_key(record) for _, record in (*found.news, *statuses))
        results = []
        if source is not None and status is not None:
            for one, record in statuses:
                post = partial(self._post_commit_status, source, status.outlets, one)
                results.append(await state.attempts.deliver(_FORGE, (_key(record),), post))
        results += await self._notify_targets(channel, found, state.attempts)
        errors = [error for one in results for error in one.values() if error is not None]
        problems = {_key(record) for _, record in found.news if not record.is_over}
        sent = _records_to_store(before, found, statuses, state.attempts.finished(results, problems))
        unsent = problems - set(map(_key, sent))
        state.underway = tuple(record for _, record in found.news if _key(record) in unsent)
        sent = tuple(downgrade(one, view.feature_level) for one in sent)
        delivery_error = next(map(_error_text, errors), "") if found.news or statuses else former_error
        if errors and delivery_error != former_error:
            log.warning("notification failed: source=%s reason=%s", label_of(channel), delivery_error)
        if not delivery_error or delivery_error.startswith(_PLAN_ERROR):
            has_plans = status is not None and status.outlets.pull_requests
            delivery_error = self._plan_errors.get(channel, delivery_error) if has_plans else ""
        state.unsaved = {}
        if (set(sent), delivery_error) != (set(stored), former_error):
            try:
                await self._writer.submit(ReportNotifications(name=channel, told=sent, untold=delivery_error))
                state.has_stored_error = bool(delivery_error)
            except StackdError as error:
                state.unsaved = {stored: sent}
                log.info("failed to store sent notifications: source=%s reason=%s", label_of(channel), error.message)

    def _arrived_late(self, channel: str, state: _Channel) -> Iterator[SentNotification]:
        """Yield the records of the messages that all targets have received since the last pass.

        Their problems may have changed or ended by now, and then no pass would come to record them.
        """
        for record in state.underway:
            if not any(state.attempts.lacks(target, _key(record)) for target in self._targets(channel, record)):
                yield record

    async def _notify_targets(self, channel: str, found: DueNotifications, attempts: Attempts) -> list[Undelivered]:
        """Send the due notifications of one git source, or of the whole cluster (`channel`), combined into one message per
        target.
        """
        wanted: defaultdict[str, list[tuple[Notification, str]]] = defaultdict(list)
        mask_of = cache(self._mask_of)
        is_due = any(attempts.is_due(one, _key(record)) for _, record in found.news for one in self._targets(channel, record))
        applications = current_applications(self._writer) if is_due else ()
        for private, record in await with_plans(found.news, self._planner if is_due else None, self.controller):
            news = public_notification(private, mask_of(private.stack, record.source))
            news = with_states(news, record.source, applications)
            news = replace(news, link=self._link(record.source, news.commit))
            for target in self._targets(channel, record):
                if attempts.lacks(target, _key(record)):
                    wanted[target].append((_with_removal(self._view, news, record), _key(record)))
        deliveries = []
        for target, items in wanted.items():
            messages, keys = zip(*items, strict=True)
            deliveries.append(attempts.deliver(target, keys, partial(self._notify_target, target, channel, messages)))
        return await asyncio.gather(*deliveries)

    def _link(self, source: str, commit: str) -> str:
        """Return the URL of the dashboard's page for a commit, or "" without a commit or a shared dashboard."""
        url = self._dashboard()
        return f"{url}#/deployment/{quote(source, safe='')}/{quote(commit, safe='')}" if url and commit else ""

    def _mask_of(self, stack: str, source: str) -> Mask:
        """Return the mask for a message about a stack or, without one, about all stacks of a git source."""
        owned = (row.name for row in self._view.stacks.values() if row.owner.source == source)
        return mask_of_stacks(self._view, owned if source and not stack else [stack], self._keys.open_blob)

    def _targets(self, channel: str, record: SentNotification) -> tuple[str, ...]:
        return targets_of(self._view, channel, record.stack, record.source)

    async def _notify_target(self, target: str, channel: str, news: tuple[Notification, ...]) -> None:
        try:
            address = read_secret(self._view, self._keys, channel, target)
            await guard_delivery(self._off_loop(self._deliver, address, label_of(channel), news))
        except StackdError as error:
            raise StackdError(error.code, f"{target}: {error.message}", hint=error.hint, retry=error.retry) from None

    async def _post_commit_status(self, source: Source, outlets: NotificationSettings, status: CommitStatus) -> None:
        credentials = unseal_credentials(source, self._keys)
        token = forge_token(self._view, self._keys, source, outlets)
        forge = detect_forge(source.location, outlets.forge or "")
        status = public_status(status, self._mask_of("", source.name))
        status = replace(status, link=self._link(source.name, status.commit))
        post = build_status_request(forge, source.location, token, source.name, status, outlets.api)
        try:
            await guard_delivery(self._off_loop(self._send, post, credentials.authority))
        except StackdError as error:
            if not is_duplicate_status(error):
                raise


def forge_token(view: View, keys: Keys, source: Source, outlets: NotificationSettings) -> str:
    """Return the API token for the host of a git source, such as GitHub. Raises StackdError if there is none."""
    if outlets.token and is_cluster_credential(view, outlets.token) and not may_share(view, source=source.name):
        message = f'source "{source.name}" may not send the secret "{outlets.token}" of the cluster\'s settings to its git host'
        raise StackdError("policy.secret", message, hint="store the git host's token with `stackd secret create NAME FILE`")
    token = read_secret(view, keys, source.name, outlets.token) if outlets.token else unseal_credentials(source, keys).token
    if not token:
        hint = "store the git host's API token in a secret, and set commit_status: {token: NAME}"
        raise StackdError(
            "news.token", f"cannot post commit statuses for {source.name}: no forge token is configured", hint=hint
        )
    return token


def stored_notifications(view: View, channel: str) -> tuple[tuple[SentNotification, ...], str]:
    """Return the records of the notifications sent for one git source, or for the whole cluster (`channel`), and the last
    delivery error.
    """
    if channel == CLUSTER and view.cluster is not None:
        return view.cluster.notified, view.cluster.notify_error
    status = view.source_statuses.get(channel)
    return (status.told, status.untold) if status is not None else ((), "")


def label_of(channel: str) -> str:
    """Return the name that labels the notifications of a git source, or of the whole cluster (`channel`)."""
    return channel or "cluster"


def _with_removal(view: View, news: Notification, record: SentNotification) -> Notification:
    """Reword the recovery notification of a service or node if its problem ended because it was removed."""
    kind, _, name = record.subject.rpartition(" ")
    if not record.is_over or ":" in record.subject or kind == "source":
        return news
    hostnames = (status.description.hostname for status in view.node_statuses.values())
    exists = name in hostnames if kind == "node" else view.service_named(name) is not None
    return news if exists else replace(news, what=f"{record.subject} was removed")


def _records_to_store(
    before: tuple[SentNotification, ...],
    found: DueNotifications,
    statuses: tuple[tuple[CommitStatus, SentNotification], ...],
    done: Container[str],
) -> tuple[SentNotification, ...]:
    """Return the updated list of sent notifications to store in the cluster state. `done` has the keys of those that need no
    retry. A problem whose recovery notice is undelivered keeps its old record, so that the notice is tried again.
    """
    new = [record for _, record in found.news if _key(record) in done]
    waiting = {record.subject for _, record in found.news if _key(record) not in done}
    stored = {(one.key, one.is_over) for one in (*found.kept, *new)}
    old = [one for one in without_statuses(before) if one.subject in waiting and (one.key, one.is_over) not in stored]
    return (*found.kept, *new, *old, *with_statuses(before, [record for _, record in statuses if _key(record) in done]))


def _error_text(error: StackdError) -> str:
    return f"{error.message} ({error.hint})" if error.hint else error.message


async def guard_delivery(sending: Awaitable[object]) -> None:
    """Await the sending of a notification. An unexpected exception becomes a StackdError without the original message, which
    may contain the secret destination URL.
    """
    try:
        await sending
    except StackdError:
        raise
    except Exception as error:
        raise StackdError("news.failed", f"delivery failed with {type(error).__name__}") from None


def read_secret(view: View, keys: Keys, source: str, name: str) -> str:
    """Return the notification address or forge token in the secret `name`, which the settings of the git source `source` refer
    to, or those of the cluster if `source` is "".

    Raises StackdError if the secret does not exist or that source may not use it. This is checked at each use, because another
    git source can create the secret after the settings were read.
    """
    row = view.secrets.get(name)
    if source and row is not None and is_foreign_secret(view, source, row) and not may_share(view, source=source):
        message = f'source "{source}" may not use the secret "{name}": it belongs to the stack "{row.stack}"'
        raise StackdError(
            "policy.secret", message, hint="create a shared secret with `stackd secret create` and use its name instead"
        )
    blob = view.blobs.get(row.digest) if row is not None else None
    if blob is None:
        hint = f"run `stackd secret create {name} FILE` with the address or token in FILE"
        raise StackdError("news.secret", f'there is no secret "{name}"', hint=hint)
    return keys.open_blob(blob.data, blob.digest).decode(errors="replace").strip()


def _key(record: SentNotification) -> str:
    """Return a string that uniquely identifies a notification or commit status across delivery attempts. A failure and its
    recovery get different keys.
    """
    return f"{record.key}:{record.subject}:{record.is_over}"
