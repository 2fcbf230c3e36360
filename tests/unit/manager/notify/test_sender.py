"""Tests of notifications: each failure and each recovery is sent once, even across leaders."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.api.control.service import STATUS
from stackd.api.control.sources import SEND_TEST_NOTIFICATION, NotificationTestRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, Problem, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ApplyStacks, PutSource, RaiseLevel, ReportNotifications, UpdateCluster
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.model import Source
from stackd.engine.state.model.manifest import FileManifest, StackManifest
from stackd.engine.state.values import SYSTEM, Owner, SentNotification, SourceKind
from stackd.gitops.settings.file import read_settings
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.notify.sender import NotificationSender
from tests.support.builders.commits import FaultyNode, Repository
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.servers.recording_http import recording_server
from tests.support.simulator.loop import VirtualClock
from tests.support.simulator.stacks import a_service, a_stack
from tests.unit.manager.notify.sender_support import Targets, lose_node, play_with_targets

pytestmark = pytest.mark.slow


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
        assert targets.received[2:] == [("chat", "the git host of source main is unavailable")]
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
        assert targets.received == [(one, "changes to shop are waiting for approval") for one in ("phone", "chat")]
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
        assert targets.received == [("chat", "release 2 of shop (bbbb2222) failed and was rolled back")]
        assert targets.news[-1].evidence == ("shop_web.1: exit 1", "no such table")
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
        await manager.submit(ApplyStacks(label="db", source=owner, stacks=(stack,), principal=SYSTEM))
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


def test_cluster_without_a_git_source_notifies_a_lost_node_and_its_service_each_time() -> None:
    async def story(manager: LiveManager) -> None:
        targets = Targets()
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.calls.call(CREATE_SECRET, FileRequest(name="chat", data=b"chat"), ANN)
        await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(notify=("chat",)), ANN)
        await manager.apply(a_stack("shop", a_service()))
        await manager.settle()
        for _ in range(2):
            targets.received.clear()
            await lose_node(manager)
            await targets.telling(manager).reconcile()
            await targets.telling(manager).reconcile()
            assert sorted(what for _, what in targets.received) == ["node host1 is down", "shop_web.1 can't be placed"]
            await manager.submit(manager.registration())
            await manager.settle()
            sender = targets.telling(manager)
            await sender.reconcile()
            await asyncio.sleep(300)
            await sender.reconcile()
            assert sorted(what for _, what in targets.received[2:]) == ["node host1 has recovered", "shop_web has recovered"]

    play(story)


def test_git_source_gets_cluster_problems_but_not_those_of_other_stacks_and_no_target_gets_one_twice() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"notify: [chat, forge]")
        await repository.push("aaaa1111", shop="v1")
        await manager.apply(a_stack("other", a_service()))
        await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(notify=("phone", "forge")), ANN)
        await manager.settle()
        await lose_node(manager)
        await targets.telling(manager).reconcile()
        node, shop, other = "node host1 is down", "shop_web.1 can't be placed", "other_web.1 can't be placed"
        for target, expected in {"chat": [node, shop], "phone": [node, other, shop], "forge": [node, other, shop]}.items():
            assert sorted(what for address, what in targets.received if address == target) == expected

    play_with_targets(story)


def test_problem_that_reached_no_target_is_retried_for_as_long_as_it_lasts() -> None:
    async def story(manager: LiveManager, _: Repository, targets: Targets) -> None:
        await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(notify=("chat",)), ANN)
        await lose_node(manager)
        sender, targets.broken = targets.telling(manager), {"chat"}
        for _attempt in range(3):
            await sender.reconcile()
            await asyncio.sleep(3600)
        problems = (await manager.calls.call(STATUS, Empty(), ANN)).problems or ()
        assert [one.why for one in problems if one.kind == "news"] == ["chat: nobody answers"]
        targets.broken = set()
        await sender.reconcile()
        assert targets.received == [("chat", "node host1 is down")]

    play_with_targets(story)


def test_new_leader_reports_server_errors_as_resolved_only_after_it_has_counted_requests() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"notify: [chat]")
        await repository.push("aaaa1111", shop="v1")
        sent = SentNotification(key="errors::shop_web:0", subject="errors::shop_web", at=manager.view.now)
        await manager.submit(ReportNotifications(name="main", told=(sent,)))
        manager.writer.ingress_activity.clear()
        await targets.telling(manager).reconcile()
        assert targets.received == []
        await asyncio.sleep(300)
        await targets.telling(manager).reconcile()
        assert targets.received == [("chat", "resolved: a problem of shop_web")]

    play_with_targets(story)


def test_notified_outage_does_not_keep_waking_the_notification_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"notify: [chat]")
        await repository.push("aaaa1111", shop="v1")
        await lose_node(manager)
        sender, wakes = targets.telling(manager), []
        monkeypatch.setattr(sender.controller, "wake", lambda: wakes.append(True))
        await sender.reconcile()
        assert (len(targets.received), wakes) == (2, [])

    play_with_targets(story)


def test_removed_service_is_not_reported_as_recovered() -> None:
    async def story(manager: LiveManager, repository: Repository, targets: Targets) -> None:
        repository.settings = read_settings(b"notify: [chat]")
        await repository.push("aaaa1111", shop="bad", blog="v1", wiki="v1", settle=False)
        await asyncio.sleep(60)
        await targets.telling(manager).reconcile()
        await repository.push("bbbb2222", blog="v1", wiki="v1")
        await asyncio.sleep(60)
        await targets.telling(manager).reconcile()
        assert targets.received[1:] == [("chat", "shop_web was removed")]

    play_with_targets(story)


@pytest.mark.parametrize(("name", "message"), [("pager", 'no secret "pager"'), ("https://chat.test/t0ken", "not a URL$")])
def test_cluster_notification_target_must_be_an_existing_secret(name: str, message: str) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        with pytest.raises(StackdError, match=message):
            await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(notify=(name,)), ANN)

    play(story)


@pytest.mark.parametrize("hangs", [False, True])
def test_failing_chat_target_delays_neither_commit_statuses_nor_other_targets(hangs) -> None:
    async def off_loop(function, *arguments):
        if hangs and arguments[0] == "chat":
            await asyncio.sleep(30)
        function(*arguments)

    async def story(manager: LiveManager) -> None:
        targets, clock = Targets(), VirtualClock()
        targets.broken.add("chat")
        source = await PlannedSource(manager).add("https://github.com/acme/ops", reverts=True)
        for name in ("chat", "phone", "forge"):
            await manager.calls.call(CREATE_SECRET, FileRequest(name=name, data=name.encode()), ANN)
        sender = NotificationSender(
            manager.writer,
            manager.key,
            clock,
            deliver=targets.deliver,
            send=targets.send,
            off_loop=off_loop,
            dashboard=lambda: "https://ui/",
        )
        await source.push({".stackd.yaml": "{notify: [chat, phone], commit_status: {token: forge}}", "shop.yaml": app()})
        source.commit({"shop.yaml": app("bad")})
        await source.sync()
        await asyncio.sleep(120)
        began = clock.now()
        await sender.reconcile()
        assert (targets.posts[-1].body["state"], targets.received[0][0]) == ("failure", "phone")
        assert targets.posts[-1].body["description"].startswith("rolled back to")
        source.commit({"shop.yaml": app("app:2", "deploy: {update_config: {monitor: 1m}}")})
        await source.sync()
        await sender.reconcile()
        assert targets.posts[-1].body["description"] == "0 of 1 services converged; deploying shop_web"
        _, failed, rolling = (f"https://ui/#/deployment/main/{commit}" for commit in source.commits)
        assert targets.news[0].link == failed
        assert (targets.posts[-1].body["target_url"], clock.now() - began < 20 * SECOND) == (rolling, True)
        await asyncio.sleep(60)

    play(story, FaultyNode())


def test_slow_message_is_recorded_although_its_problem_has_ended_meanwhile() -> None:
    async def off_loop(function, *arguments):
        await asyncio.sleep(4)
        function(*arguments)

    async def story(manager: LiveManager) -> None:
        targets = Targets()
        source = await PlannedSource(manager).add("https://github.com/acme/ops", reverts=True)
        await manager.calls.call(CREATE_SECRET, FileRequest(name="chat", data=b"chat"), ANN)
        sender = NotificationSender(
            manager.writer, manager.key, VirtualClock(), deliver=targets.deliver, send=targets.send, off_loop=off_loop
        )
        await source.push({".stackd.yaml": "{notify: [chat]}", "shop.yaml": app()})
        source.commit({"shop.yaml": app("bad")})
        await source.sync()
        await asyncio.sleep(120)
        await sender.reconcile()
        await source.push({"shop.yaml": app("app:2")})
        await asyncio.sleep(120)
        for _ in range(3):
            await sender.reconcile()
        assert [news.event for news in targets.news] == ["problem", "recovered"]

    play(story, FaultyNode())
