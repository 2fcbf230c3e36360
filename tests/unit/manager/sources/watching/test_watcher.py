from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable

import pytest

from stackd.base.errors import Position, Problem, Refused, StackdError
from stackd.engine.admit.inputs import RemoveStack, UpdateCluster
from stackd.engine.state.sources.reasons import sync_error, waiting_removals
from stackd.engine.state.values import SYSTEM, WaitReason
from stackd.gitops.git.mirror import Commit
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import read_settings
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.sources.deciding import commit_size
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.support.builders.gated_source import OPENS_SECONDS, window_setting
from tests.support.builders.planned_source import STOPS, text_tree
from tests.support.builders.sources import a_loaded_stack, a_snapshot, a_stack_file, until
from tests.support.builders.synced_cluster import SyncedCluster, polling_cluster
from tests.support.simulator.loop import VirtualClock, run


class ScriptedProvider:
    """A SnapshotProvider whose content the test sets. `touch` signals a possible change."""

    def __init__(self, content: SourceSnapshot | Exception) -> None:
        self.content = content
        self.polls = 0
        self.closed = False
        self._hint = asyncio.Event()

    def touch(self, content: SourceSnapshot | Exception | None = None) -> None:
        self.content = content or self.content
        self._hint.set()

    async def snapshot(self) -> SourceSnapshot:
        self.polls += 1
        if isinstance(self.content, Exception):
            raise self.content
        return self.content

    async def changed(self) -> None:
        await self._hint.wait()
        self._hint.clear()

    async def close(self) -> None:
        self.closed = True


Scenario = Callable[[ScriptedProvider, SyncedCluster, SourceWatcher], Awaitable[None]]


def run_scenario(content: SourceSnapshot | Exception, scenario: Scenario) -> tuple[ScriptedProvider, SyncedCluster]:
    """Run the scenario in virtual time while a watcher syncs `content`."""

    async def main() -> tuple[ScriptedProvider, SyncedCluster]:
        provider = ScriptedProvider(content)
        async with polling_cluster(provider) as cluster:
            await scenario(provider, cluster, cluster.watcher)
        assert provider.closed
        return provider, cluster

    return run(main())


async def poll_again(provider: ScriptedProvider, content: SourceSnapshot | Exception | None = None) -> None:
    """Trigger a poll and wait until the next one starts, which means that the first has finished."""
    for _ in range(2):
        before = provider.polls
        provider.touch(content)
        await until(lambda before=before: provider.polls > before)  # type: ignore[misc]


def broken() -> SourceSnapshot:
    return SourceSnapshot(
        label="bad",
        problems=(
            Problem("spec.key.unknown", 'unknown key "imaeg"', Position("web.yaml", 3, 5), hint='did you mean "image"?'),
            Problem("spec.yaml.syntax", "no YAML", Position("x.yaml", 1, 1)),
        ),
    )


def test_sync_loop_deploys_a_gitops_source_and_reports_its_status() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        assert [snapshot.label for snapshot in cluster.deployed] == ["one"]
        report = cluster.reports[-1]
        assert (report.name, report.seen, report.error) == ("infra", "one", "")
        revision = cluster.manager.view.revisions[report.revision]
        assert (revision.label, revision.source, str(revision.principal)) == ("one", "infra", "source:infra")

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_reports_a_warning_and_still_deploys() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        assert len(cluster.deployed) == 1
        assert (sync_error(cluster.reports[-1]).message, cluster.reports[-1].warnings) == ("", ("no effect (join them)",))
        await poll_again(provider, a_snapshot("a"))
        assert cluster.reports[-1].warnings == ()

    warning = Problem("source.override.ignored", "no effect", hint="join them", severity="warning")
    run_scenario(dataclasses.replace(a_snapshot("a"), warnings=(warning,)), scenario)


def test_gitops_sync_does_not_redeploy_or_report_if_nothing_changed() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await poll_again(provider)
        await poll_again(provider, a_snapshot("a"))
        assert (len(cluster.deployed), len(cluster.reports)) == (1, 1)

    run_scenario(a_snapshot("a"), scenario)


def test_git_sync_error_includes_the_commit_id() -> None:
    async def scenario(_origin: ScriptedProvider, cluster: SyncedCluster, _watcher: SourceWatcher) -> None:
        assert sync_error(cluster.reports[0]).message.endswith("(commit 1234567890ab)")

    run_scenario(dataclasses.replace(broken(), label="1234567890abcdef", author="Ann <ann@example.com>"), scenario)


def test_git_sync_reports_a_long_outage_once_then_deploys_the_newest_commit() -> None:
    away = StackdError("source.git.failed", "git ls-remote: no route to host")

    class Looked(ScriptedProvider):
        async def changed(self) -> None:
            await asyncio.sleep(30)

    async def main() -> None:
        provider = Looked(a_snapshot("a"))
        async with polling_cluster(provider) as cluster:
            for content, seconds in ((a_snapshot("a"), 60), (away, 3600), (a_snapshot("a", "b", label="two"), 60)):
                provider.content = content
                await asyncio.sleep(seconds)
        assert provider.polls > 120
        assert [(report.seen, report.error_code) for report in cluster.reports] == [
            ("one", ""),
            ("one", "source.git.failed"),
            ("two", ""),
        ]
        assert ([one.label for one in cluster.deployed], cluster.stacks) == (["one", "two"], {"a", "b"})

    run(main())


def test_git_sync_reports_skipped_rejected_and_deferred_commits() -> None:
    between = (Commit("two", "Ann", "typo"),)
    asked: list[str] = []

    async def overtaken(known: str) -> tuple[Commit, ...]:
        asked.append(known)
        return between

    def commit(content: SourceSnapshot, label: str) -> SourceSnapshot:
        return dataclasses.replace(content, label=label, author="Ann", subject=f"make {label}", commits_since=overtaken)

    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, _watcher: SourceWatcher) -> None:
        assert (cluster.reports[0].passed, asked) == ((), [])
        await poll_again(provider, commit(broken(), "three"))
        assert asked == ["one"]
        *others, refused = cluster.reports[-1].passed
        assert [(other.commit, other.subject, other.newer) for other in others] == [("two", "typo", "three")]
        assert (refused.commit, refused.author, refused.subject) == ("three", "Ann", "make three")
        assert refused.error.startswith('web.yaml:3:5: unknown key "imaeg"')

        gated = dataclasses.replace(a_snapshot("a", "b"), settings=read_settings(b"approval: manual"))
        await poll_again(provider, commit(gated, "four"))
        passed = {entry.commit: bool(entry.error) for entry in cluster.reports[-1].passed}
        assert passed == {"two": False, "three": True, "four": False}
        reports = len(cluster.reports)
        await poll_again(provider)
        assert len(cluster.reports) == reports, "an unchanged status is reported only once"
        assert asked == ["one", "three"]

    run_scenario(commit(a_snapshot("a"), "one"), scenario)


def test_gitops_sync_updates_the_poll_time_even_if_nothing_changed() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        first = watcher.polled_at
        await poll_again(provider)
        assert watcher.polled_at > first > 0
        assert len(cluster.reports) == 1

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_deploys_nothing_on_error_and_reports_error_and_recovery_once() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await poll_again(provider, broken())
        await poll_again(provider, broken())
        assert len(cluster.reports) == 2
        assert sync_error(cluster.reports[1]).code == "spec.key.unknown"
        assert sync_error(cluster.reports[1]).message == (
            'web.yaml:3:5: unknown key "imaeg" (and 1 more) (did you mean "image"?)'
        )
        await poll_again(provider, a_snapshot("a"))
        assert (sync_error(cluster.reports[2]).message, cluster.reports[2].seen) == ("", "one")
        assert len(cluster.manager.view.revisions) == 1
        assert cluster.stacks == {"a"}

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_prunes_nothing_when_the_source_is_unreadable() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await poll_again(provider, StackdError("source.git.failed", "git fetch: no route to host"))
        assert cluster.stacks == {"a", "b"}
        assert cluster.pruned == [()]
        assert (sync_error(cluster.reports[-1]).code, cluster.reports[-1].seen) == ("source.git.failed", "one")

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_prunes_a_stack_removed_from_the_source() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await poll_again(provider, a_snapshot("a", label="two"))
        assert cluster.stacks == {"a"}
        assert cluster.pruned == [(), ("b",)]

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_reports_a_prune_that_needs_approval_and_applies_it_once_approved() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await poll_again(provider, a_snapshot(label="two"))
        assert cluster.stacks == {"a", "b"}
        assert waiting_removals(cluster.reports[-1]) == ("a", "b")
        await watcher.sync_now()
        assert cluster.stacks == {"a", "b"}
        await watcher.sync_now(SyncOptions(approve_prune=True))
        assert cluster.stacks == set()
        assert waiting_removals(cluster.reports[-1]) == ()

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_redeploys_a_manually_removed_stack() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await cluster.writer.execute(RemoveStack(name="a", principal=SYSTEM, override=True))
        await poll_again(provider)
        assert cluster.stacks == {"a", "b"}

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_reports_a_rejected_deploy_and_retries_it() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await cluster.manager.apply(a_loaded_stack("b").spec)
        await poll_again(
            provider, dataclasses.replace(a_snapshot("a", "b", label="two"), settings=read_settings(b"on_error: stop"))
        )
        assert sync_error(cluster.reports[-1]).code == "deploy.owner"
        with pytest.raises(Refused):
            await watcher.sync_now()
        await cluster.writer.execute(RemoveStack(name="b", principal=SYSTEM))
        await poll_again(provider)
        assert (sync_error(cluster.reports[-1]).message, cluster.stacks) == ("", {"a", "b"})

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_reports_a_policy_violation_with_its_file_position() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await cluster.writer.execute(UpdateCluster(principal=SYSTEM, disallow=("host",)))
        files = text_tree({"a.yaml": a_stack_file(extra="    volumes: [/srv/a:/a]\n")} | STOPS)
        await poll_again(provider, StackReader({}).read(files, "ops").snapshot("two"))
        assert sync_error(cluster.reports[-1]).code == "policy.path"
        assert sync_error(cluster.reports[-1]).message.startswith("a.yaml:4:")
        with pytest.raises(Refused):
            await watcher.sync_now()

    run_scenario(a_snapshot("a"), scenario)


def test_manual_sync_redeploys_even_if_the_stack_files_are_unchanged() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await watcher.sync_now()
        assert [snapshot.label for snapshot in cluster.deployed] == ["one", "one"]

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_loop_survives_an_unexpected_exception_while_reading() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        assert sync_error(cluster.reports[-1]).code == "source.failed"
        await poll_again(provider, a_snapshot("a"))
        assert cluster.stacks == {"a"}

    run_scenario(ValueError("a bug"), scenario)


def test_gitops_sync_polls_once_when_a_deploy_window_opens() -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await cluster.manager.apply(a_loaded_stack("b").spec)
        settings = read_settings(f"on_error: stop\n{window_setting(VirtualClock().now())}".encode())
        await poll_again(provider, dataclasses.replace(a_snapshot("a", "b", label="two"), settings=settings))
        assert [(wait.stack, wait.reason) for wait in cluster.reports[-1].waits] == [("b", WaitReason.WINDOW)]
        await asyncio.sleep(OPENS_SECONDS)
        assert sync_error(cluster.reports[-1]).code == "deploy.owner"
        polls = provider.polls
        await asyncio.sleep(3600)
        assert provider.polls == polls, "a failed deploy is retried at the usual interval"
        await cluster.writer.execute(RemoveStack(name="b", principal=SYSTEM))
        await poll_again(provider)
        assert ([one.label for one in cluster.deployed], cluster.reports[-1].waits) == (["one", "two"], ())

    run_scenario(a_snapshot("a"), scenario)


def test_log_has_an_error_once_and_then_its_end(caplog) -> None:
    async def scenario(provider: ScriptedProvider, cluster: SyncedCluster, watcher: SourceWatcher) -> None:
        await poll_again(provider, broken())
        assert "recovered" not in caplog.text
        await poll_again(provider, a_snapshot("a"))

    caplog.set_level("INFO", "stackd.manager.sources")
    run_scenario(a_snapshot("a"), scenario)
    assert caplog.text.count("web.yaml:3:5: error[spec.key.unknown]") == 1
    assert caplog.messages.count("source infra: recovered") == 1


MANY_STACKS = [f"app{number}" for number in range(200)]


@pytest.fixture
def decided(monkeypatch) -> list[str]:
    """Lower the limit, and return the labels of the commits that are decided about."""
    monkeypatch.setattr("stackd.raft.entry.MAX_ENTRY_BYTES", 16_000)
    monkeypatch.setattr(commit_size, "MAX_ENTRY_BYTES", 16_000)
    labels, decide = [], SourceDeployer.decide

    def counted(self, commit, *more):
        labels.append(commit.snapshot.label)
        return decide(self, commit, *more)

    monkeypatch.setattr(SourceDeployer, "decide", counted)
    return labels


def test_large_commit_that_fits_is_deployed_after_its_trial(monkeypatch) -> None:
    monkeypatch.setattr(commit_size, "TRIAL_FROM_SERVICES", 1)

    async def scenario(provider, cluster, watcher) -> None:
        assert len(cluster.manager.view.stacks) == len(MANY_STACKS)

    run_scenario(a_snapshot(*MANY_STACKS), scenario)


@pytest.mark.parametrize("is_tried", [True, False])
def test_oversized_commit_is_refused_once_and_the_next_one_is_deployed(decided, monkeypatch, is_tried: bool) -> None:
    monkeypatch.setattr(commit_size, "TRIAL_FROM_SERVICES", 10 if is_tried else 1000)

    async def scenario(provider, cluster, watcher) -> None:
        view = cluster.manager.view
        stored = len(view.manifests)
        await poll_again(provider, a_snapshot("a", *MANY_STACKS, label="huge"))
        with pytest.raises(StackdError, match="16000") as refused:
            await watcher.sync_now()
        assert refused.value.code == sync_error(cluster.reports[-1]).code == "raft.entry.too_large"
        assert refused.value.hint in sync_error(cluster.reports[-1]).message
        assert decided.count("huge") == 1
        if is_tried:
            assert (len(view.manifests), "in parts" in refused.value.hint) == (stored, True)

        with pytest.raises(StackdError, match="16000"):
            await watcher.sync_now(SyncOptions(approve_prune=True))
        assert decided.count("huge") == 2

        await poll_again(provider, a_snapshot("a", "b", label="small"))
        assert (sync_error(cluster.reports[-1]).message, len(view.stacks)) == ("", 2)

    run_scenario(a_snapshot("a"), scenario)
