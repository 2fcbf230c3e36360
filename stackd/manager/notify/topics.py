"""Conversion of the cluster's problems into notification topics, and the choice of their targets. Pure."""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

import msgspec

from stackd.api.views import ACT, ProblemView
from stackd.api.views.problem_folding import FoldedProblem, fold_problems
from stackd.api.views.problems import UNDONE_ROLLBACK
from stackd.base.time import Instant
from stackd.base.waiting import APPROVAL
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.slots.health import ConditionKind
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.values import NodeState, RevisionState, SentNotification, WaitReason
from stackd.engine.state.view import View
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.core.lookup import node_name
from stackd.manager.views.releases.canaries import CANARY
from stackd.manager.views.routes.traffic import SERVER_ERRORS
from stackd.manager.views.services.outages import without_outage
from stackd.manager.views.services.problems import Troubles
from stackd.notify.message import Notification

CLUSTER = ""
"""The channel of the cluster-wide targets. Other channels are named after the git source that lists their targets."""

DECISIONS = ("approval", "held-back", CANARY)
"""Problem kinds that ask a user for a decision. They get no recovery notification."""

_SERVICE_KINDS = frozenset({*ConditionKind, "rolled-back", "unavailable", CANARY})
_SOURCE_KINDS = frozenset({"source", "held", *DECISIONS})
_PROVISIONAL = ":provisional"
"""Suffix of the key of a message that couldn't say yet what runs after a failed release."""

_NUMBER = re.compile(r"\b\d+")


class Topic(NamedTuple):
    """A current problem and the notification that reports it.

    `key` identifies the problem while it lasts. Problems that turn into each other, such as the ways in which one service can
    be down, share a `group`, which is resolved when none of them is left. A problem that `is_urgent` is notified at once.
    """

    key: str
    group: str
    news: Notification
    is_urgent: bool = True
    remind_daily: bool = False
    source: str = ""
    failure: str = ""
    down_since: Instant = Instant(0)


def topics_of(view: View, problems: Iterable[ProblemView]) -> list[Topic]:
    """Return the notification topics of the cluster's problems, except those that an operator has caused on purpose."""
    return [_topic(view, one) for problem in problems if not problem.expected for one in _per_stack(view, problem)]


def topics_for_channel(
    view: View, channel: str, problems: Iterable[ProblemView], sent: Iterable[SentNotification]
) -> list[Topic]:
    """Return the topics that a channel has targets for, with one topic for each failed release and set of targets.

    A failure keeps the identity under which it was `sent`, also when another problem comes to describe it, as after a revert.
    Only a provisional message is followed by another, once the release's updates have ended.
    """
    by_targets: defaultdict[tuple[str, ...], list[ProblemView]] = defaultdict(list)
    for problem in problems:
        if not problem.expected:
            by_targets[targets_of(view, channel, problem.stack, problem.source)].append(problem)
    reported = {
        (record.failure, targets_of(view, channel, record.stack, record.source)): record
        for record in sorted(sent, key=lambda record: record.at)  # the newest counts
        if record.failure and not record.is_over and not record.key.startswith("warning:")
    }
    topics = []
    for targets, received in by_targets.items():
        unrelated = {_identity(problem)[0] for problem in received if not problem.failure}
        for folded in fold_problems(received):
            summaries = tuple(consequence.what for consequence in folded.consequences)
            record = reported.get((folded.problem.failure, targets))
            for topic in topics_of(view, (folded.problem,)):
                if record is not None and _is_covered(view, folded, record, unrelated):
                    topic = topic._replace(key=record.key, group=record.subject)
                    if record.key.endswith(_PROVISIONAL) and not folded.problem.is_provisional:
                        topic = topic._replace(key=record.key.removesuffix(_PROVISIONAL), is_urgent=True)
                elif folded.problem.is_provisional and topic.is_urgent:
                    topic = topic._replace(key=topic.key + _PROVISIONAL)
                topics.append(topic._replace(news=replace(topic.news, consequences=summaries)))
    return [topic for topic in topics if is_for_channel(view, channel, topic)]


def _is_covered(view: View, folded: FoldedProblem, record: SentNotification, unrelated: Container[str]) -> bool:
    """Return True if the message that was sent for a failed release also covers the problem that describes it now.

    Until a release has its cause, several services may describe it in turn. `unrelated` has the keys of the problems that are
    no part of a failed release now.
    """
    if folded.problem.is_consequence or record.key.removesuffix(_PROVISIONAL) in unrelated:
        return False
    if folded.problem.kind in _SERVICE_KINDS and view.service_named(record.subject) is not None:
        return record.subject in {problem.subject for problem in (folded.problem, *folded.consequences)}
    return True


def unsettled_groups(view: View, troubles: Troubles, activity: IngressActivity) -> frozenset[str]:
    """Return the alert groups for which no "resolved" notification may be sent yet: services that have not converged, git
    sources that are deploying or suspended, and nodes that are not ready. Alerts about HTTP 5xx responses also stay open until
    a new leader has collected enough request counts.
    """
    groups = {service.name for service in view.services.values() if troubles[service.id] is not None}
    if not activity.has_full_history:
        groups |= {_group(SERVER_ERRORS, "", service.name) for service in view.services.values()}
    groups |= {f"node {one.description.hostname}" for one in view.node_statuses.values() if one.state is not NodeState.READY}
    for source in view.sources.values():
        latest = latest_revision(view, source.name)
        if source.suspension is not None or (latest is not None and latest.state is RevisionState.ROLLING):
            groups.add(f"source {source.name}")
    return frozenset(groups)


def channels_of(view: View) -> list[str]:
    """Return the owners of notification targets (channels): the git sources that list some, then the cluster itself if it does.
    A target that several of them list belongs to the first.
    """
    sources = sorted(status.name for status in view.source_statuses.values() if status.outlets.recipients)
    return [*sources, CLUSTER] if view.cluster is not None and view.cluster.notify else sources


def is_for_channel(view: View, channel: str, topic: Topic) -> bool:
    """Return True if a git source, or the cluster itself (`channel`), has notification targets for a problem. A failure to
    deliver to those targets is reported only to other targets.
    """
    is_own_failure = topic.news.kind == "news" and topic.source == channel
    return not is_own_failure and bool(targets_of(view, channel, topic.news.stack, topic.source))


def targets_of(view: View, channel: str, stack: str, source: str = "") -> tuple[str, ...]:
    """Return the notification targets, as names of secrets, that get a problem of `stack` or of the git source `source`.
    `channel` is the git source that lists the targets, or CLUSTER. `stack` and `source` are both "" for a problem of the whole
    cluster.

    A git source gets its own problems and those of the whole cluster, but not those of other stacks.
    The cluster-wide targets get everything. A target that an earlier channel serves is left out.
    """
    source = source or source_of(view, stack)
    served: set[str] = set()
    for name in channels_of(view):
        targets = _listed_targets(view, name, stack, source)
        if name == channel:
            return tuple(target for target in targets if target not in served)
        served.update(targets)
    return ()


def _listed_targets(view: View, channel: str, stack: str, source: str) -> tuple[str, ...]:
    if channel == CLUSTER:
        return view.cluster.notify if view.cluster is not None else ()
    status = view.source_statuses.get(channel)
    if status is None or ((stack or source) and source != channel):
        return ()
    recipients = {one.stack: one.secrets for one in status.outlets.recipients}
    return recipients.get(stack, recipients.get("", ()))


def _per_stack(view: View, problem: ProblemView) -> Iterator[ProblemView]:
    """Yield a problem once, or once per stack if it asks for an approval, because each stack has its own notification
    targets.
    """
    status = view.source_statuses.get(problem.source) if problem.kind == "approval" else None
    waiting = [wait.stack for wait in status.waits if wait.reason is WaitReason.APPROVAL] if status is not None else []
    for stack in waiting or ("",):
        yield (
            msgspec.structs.replace(problem, stack=stack, what=f"changes to {stack} are {APPROVAL.state}") if stack else problem
        )


def _topic(view: View, problem: ProblemView) -> Topic:
    news = Notification(
        event="approval" if problem.kind in DECISIONS else "problem",
        subject=problem.subject,
        what=problem.what,
        stack=problem.stack,
        why=problem.why,
        evidence=problem.evidence,
        next=problem.next,
        commit=problem.revision,
        since=problem.since,
        level=problem.level,
        kind=problem.kind,
        effect=problem.effect,
    )
    is_urgent = problem.level == ACT or problem.kind in ("rolled-back", UNDONE_ROLLBACK)
    key, group = _identity(problem)
    if not is_urgent:
        key = f"warning:{key}"
    return Topic(key, group, news, is_urgent, problem.remind_daily, problem.source, problem.failure, _down_since(view, problem))


def _down_since(view: View, problem: ProblemView) -> Instant:
    """Return when the node of a problem fell silent, or 0. One that is down for a trouble which it reports hasn't yet."""
    if problem.kind != "node":
        return Instant(0)
    silent = (status for status in view.nodes_in(NodeState.DOWN) if not status.trouble)
    return max((status.at for status in silent if node_name(view, status.id) == problem.subject), default=Instant(0))


def _identity(problem: ProblemView) -> tuple[str, str]:
    """Return the key that identifies a problem in notifications, and the group of related problems that are reported as
    resolved together. Keys are stored, so changing their format would send notifications again.
    """
    if problem.kind in _SERVICE_KINDS:
        return f"{problem.kind}:{problem.subject}:{problem.revision}", problem.subject
    if problem.level == ACT and problem.kind in _SOURCE_KINDS:
        group = f"source {problem.subject}"
        return f"{problem.kind}:{problem.code}{problem.stack}:{group}:{problem.revision}", group
    if problem.level == ACT and problem.kind == "node":
        return f"node:{problem.subject}:{_checksum(problem.what)}", f"node {problem.subject}"
    group = _group(problem.kind, problem.code, problem.subject)
    return f"{group}:{_checksum(without_outage(problem))}", group


def _group(kind: str, code: str, subject: str) -> str:
    """Return the notification group for a problem whose recovery is reported separately from other problems of the same service
    or node.
    """
    return f"{kind}:{code}:{subject}"


def _checksum(summary: str) -> str:
    """Return a short checksum of a problem's summary without its numbers, which may change while the problem lasts."""
    return f"{zlib.crc32(_NUMBER.sub('', summary).encode(errors='replace')):08x}"
