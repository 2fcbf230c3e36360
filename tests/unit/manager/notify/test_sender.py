"""Tests of notifications: each failure and each recovery is sent once, even across leaders."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from stackd.api.control.service import CREATE_SECRET, STATUS, FileRequest
from stackd.api.control.sources import SEND_TEST_NOTIFICATION, NotificationTestRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, Problem, Retry, StackdError
from stackd.base.time import HOUR, MINUTE, Instant
from stackd.engine.admit.inputs import DeployRevision, PutSource, ReportNotifications, UpdateCluster
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.manifest import FileManifest, StackManifest
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Owner, SentNotification, SourceKind
from stackd.gitops.settings import read_settings
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.notify.pending import SourceProblems, Topic, due_notifications
from stackd.manager.notify.sender import NotificationSender
from stackd.notify.http_post import PostRequest
from stackd.notify.message import Notification
from stackd.simulation.loop import VirtualClock
from tests.support.builders.commits import FaultyNode, Repository
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.servers.recording_http import recording_server


def a_topic(subject: str = "shop_web", commit: str = "aaaa") -> Topic:
    return Topic(
        f"failing:{subject}:{commit}", subject, Notification(event="problem", subject=subject, what=f"{subject} fails")
    )


def notify(
    records: tuple[SentNotification, ...], now: int, *topics: Topic, unsettled: tuple[str, ...] = ()
) -> tuple[list[str], tuple[SentNotification, ...]]:
    """Return the notifications that are due and the records stored afterwards."""
    found = due_notifications(SourceProblems(topics, frozenset(unsettled)), records, Instant(now))
    return [news.what for news, _ in found.news], (*found.kept, *(record for _, record in found.news))


def test_failure_and_its_recovery_are_each_notified_once() -> None:
    sent, records = notify((), 0, a_topic())
    assert sent == ["shop_web fails"]
    sent, records = notify(records, 5 * HOUR, a_topic())
    assert sent == []
    sent, records = notify(records, 5 * HOUR, unsettled=("shop_web",))
    assert sent == [], "it is on its way, and nobody knows yet"
    sent, records = notify(records, 5 * HOUR)
    assert sent == ["shop_web has recovered"]
    assert notify(records, 5 * HOUR) == ([], ())


def test_recurring_failure_is_notified_at_most_once_an_hour() -> None:
    _, records = notify((), 0, a_topic())
    for minute in range(1, 59, 2):
        sent, records = notify(records, minute * MINUTE)
        assert sent == (["shop_web has recovered"] if minute == 1 else [])
        sent, records = notify(records, (minute + 1) * MINUTE, a_topic())
        assert sent == []
    assert notify(records, HOUR, a_topic())[0] == ["shop_web fails"]


def test_each_failing_commit_is_notified_with_a_single_recovery() -> None:
    _, records = notify((), 0, a_topic())
    sent, records = notify(records, MINUTE, a_topic(commit="bbbb"))
    assert sent == ["shop_web fails"]
    assert notify(records, 2 * MINUTE)[0] == ["shop_web has recovered"]


class Targets:
    """Fake notification targets that record what they receive. Targets in `broken` fail."""

    def __init__(self) -> None:
        self.received: list[tuple[str, str]] = []
        self.evidence: list[tuple[str, ...]] = []
        self.posts: list[PostRequest] = []
        self.broken: set[str] = set()

    def deliver(self, address: str, source: str, news: tuple[Notification, ...]) -> None:
        if address in self.broken:
            raise StackdError("news.unreachable", "nobody answers", retry=Retry.LATER)
        self.received += [(address, one.what) for one in news]
        self.evidence += [one.evidence for one in news]

    def send(self, post: PostRequest, authority: str) -> None:
        self.posts.append(post)

    def telling(self, manager: LiveManager) -> NotificationSender:
        """Run one pass with a fresh sender, as a new leader would."""
        return NotificationSender(
            manager.writer, manager.key, VirtualClock(), deliver=self.deliver, send=self.send, off_loop=_at_once
        )


async def _at_once(function: Callable[..., Any], *arguments: Any) -> None:
    function(*arguments)


Story = Callable[[LiveManager, Repository, Targets], Awaitable[None]]


def play_with_targets(story: Story) -> None:
    """Run a test with three secrets, each containing its own name as the address or token."""

    async def whole(manager: LiveManager) -> None:
        repository, targets = Repository(manager), Targets()
        await repository.follow()
        for name in ("chat", "phone", "forge"):
            await manager.calls.call(CREATE_SECRET, FileRequest(name=name, data=f"{name}\n".encode()), ANN)
        await story(manager, repository, targets)

    play(whole, FaultyNode())


def test_stacks_notification_targets_are_notified_once_across_leaders() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"{notify: [chat], stacks: {shop: {notify: [chat, phone]}}}")
        await repository.push("aaaa1111", shop="v1", blog="v1")
        await targets.telling(manager).reconcile()
        assert targets.received == []
        await repository.push("bbbb2222", shop="bad", blog="v1", settle=False)
        await asyncio.sleep(60)
        for _ in range(2):
            await targets.telling(manager).reconcile()
        assert [address for address, _ in targets.received] == ["chat", "phone"]
        assert targets.received[0][1].startswith("shop_web")

        repository.error = StackdError("source.git.failed", "git fetch: no route to host")
        with pytest.raises(StackdError):
            await repository.poll()
        await targets.telling(manager).reconcile()
        assert targets.received[2:] == [("chat", "source main cannot be synced")]
        repository.error = None
        await repository.push("cccc3333", shop="v2", blog="v1")
        await targets.telling(manager).reconcile()
        await targets.telling(manager).reconcile()
        assert sorted(targets.received[3:]) == [
            ("chat", "shop_web has recovered"),
            ("chat", "source main has recovered"),
            ("phone", "shop_web has recovered"),
        ]

    play_with_targets(story)


def test_failed_notification_target_is_retried_without_repeating_the_others() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"{notify: [chat, phone, pager], stacks: {shop: {approval: manual}}}")
        targets.broken = {"chat"}
        await repository.push("aaaa1111", shop="v1")
        telling = targets.telling(manager)
        for _ in range(3):
            await telling.reconcile()
        assert [address for address, _ in targets.received] == ["phone"]
        (source,) = (await manager.calls.call(STATUS, Empty(), ANN)).sources
        assert source.untold == "chat: nobody answers"
        targets.broken = set()
        await asyncio.sleep(60)
        await telling.reconcile()
        assert targets.received == [(one, "changes to shop are awaiting approval") for one in ("phone", "chat")]
        (source,) = (await manager.calls.call(STATUS, Empty(), ANN)).sources
        assert 'there is no secret "pager"' in source.untold

    play_with_targets(story)


def test_forge_receives_each_commit_status_once() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"commit_status: {forge: github, token: forge}")
        source = Source(name="main", kind=SourceKind.GIT, location="https://git.test/ops/infra.git")
        await manager.submit(PutSource(source=source, principal=SYSTEM))
        await repository.push("aaaa1111", shop="v1", settle=False)
        telling = targets.telling(manager)

        async def states() -> list[tuple[str, str]]:
            targets.posts.clear()
            await telling.reconcile()
            await telling.reconcile()
            return [(post.url.rpartition("/")[2], post.body["state"]) for post in targets.posts]

        assert await states() == [("aaaa1111", "success")]
        assert await states() == []
        await repository.push("bbbb2222", shop="bad", settle=False)
        assert await states() == [("bbbb2222", "failure")]
        manager.node_works = False
        await repository.push("cccc3333", shop="v2", settle=False)
        assert await states() == [("cccc3333", "pending")]
        await repository.push("dddd4444", shop="v3", settle=False)
        assert sorted(await states()) == [("cccc3333", "error"), ("dddd4444", "pending")]
        repository.commit = SourceSnapshot(
            label="eeee5555", problems=(Problem("spec.key.unknown", "unknown key"),), author="Ann"
        )
        with pytest.raises(StackdError):
            await repository.poll()
        assert await states() == [("eeee5555", "failure")]
        assert targets.posts[0].body["description"].startswith("unknown key")
        assert targets.posts[0].headers["Authorization"] == "Bearer forge"

    play_with_targets(story)


def test_test_notification_reports_the_result_for_each_target() -> None:
    async def story(manager: LiveManager, repository: Repository, _: Targets) -> None:
        request = NotificationTestRequest(name="main")
        with pytest.raises(NotFound, match="no notification targets"):
            await manager.calls.call(SEND_TEST_NOTIFICATION, request, ANN)
        with recording_server() as listener:
            await manager.calls.call(CREATE_SECRET, FileRequest(name="web", data=listener.address.encode()), ANN)
            repository.settings = read_settings(b"notify: [web, pager]")
            await repository.push("aaaa1111", shop="v1")
            web, pager = (await manager.calls.call(SEND_TEST_NOTIFICATION, request, ANN)).items
            assert (web.error, pager.error_code) == ("", "news.secret")
            status = manager.view.source_statuses.get("main")
            await manager.submit(ReportNotifications(name="main", told=status.told, untold="pager: nobody answers"))
            await manager.calls.call(CREATE_SECRET, FileRequest(name="pager", data=listener.address.encode()), ANN)
            await manager.calls.call(SEND_TEST_NOTIFICATION, request, ANN)
            assert manager.view.source_statuses.get("main").untold == ""
        assert listener.requests[0].body["news"][0]["event"] == "test"

    play_with_targets(story)


def test_notification_of_a_reverted_commit_includes_its_tasks_last_log_lines() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        source = Source(name="main", kind=SourceKind.GIT, location="x", reverts=True)
        await manager.submit(PutSource(source=source, principal=SYSTEM, with_credentials=True))
        repository.settings = read_settings(b"notify: [chat]")
        await repository.push("aaaa1111", shop="v1")
        await repository.push("bbbb2222", shop="bad")
        await manager.until(lambda: repository.images() == {"shop_web": "v1"} and repository.converged())
        await targets.telling(manager).reconcile()
        assert targets.received == [("chat", "source main is held at aaaa1111")]
        assert targets.evidence[-1] == ("shop_web.1: exit 1", "no such table")
        await repository.push("cccc3333", shop="v2")
        await targets.telling(manager).reconcile()
        assert targets.received[1:] == [("chat", "source main has recovered")]

    play_with_targets(story)


@pytest.mark.parametrize(("owner", "has_host", "is_sent"), [("other", False, False), ("", False, False), ("other", True, True)])
def test_notifications_may_use_another_git_repositorys_secret_only_with_the_host_permission(
    owner: str, has_host: bool, is_sent: bool
) -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        source = Source(name="main", kind=SourceKind.GIT, location="https://git.test/ops/infra.git")
        await manager.submit(PutSource(source=source, principal=SYSTEM))
        await manager.submit(UpdateCluster(principal=SYSTEM, disallow=() if has_host else EVERYTHING))
        secret = FileManifest(name="db_pw", digest=manager.view.secrets.get("chat").digest)
        stack = StackManifest(name="db", owner=Owner(source=owner), services=(), secrets=(secret,))
        await manager.submit(DeployRevision(label="db", source=owner, stacks=(stack,), principal=SYSTEM))
        repository.settings = read_settings(b"{notify: [db_pw], commit_status: {forge: github, token: db_pw}}")
        await repository.push("aaaa1111", shop="bad", settle=False)
        await asyncio.sleep(60)
        await targets.telling(manager).reconcile()
        assert repository.images() == {"shop_web": "bad"}
        assert (bool(targets.received), bool(targets.posts)) == (is_sent, is_sent)
        (shown,) = (await manager.calls.call(STATUS, Empty(), ANN)).sources
        assert ('may not use the secret "db_pw"' in shown.untold) != is_sent
        assert shown.warnings == ('.stackd.yaml names the secret "db_pw" of the stack "db", which is not from this source',)

    play_with_targets(story)
