from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable

import pytest

from stackd.base.errors import NotFound, Position, Problem, Refused, StackdError
from stackd.base.time import MINUTE, after
from stackd.daemon.clock import SystemClock
from stackd.engine.admit.commands.sources import UNAPPROVED
from stackd.engine.admit.inputs import Rejected, Violation
from stackd.engine.state.values import SkippedCommit, Wait, WaitReason
from stackd.gitops.runner import SourceRunner, SourceRunners
from stackd.gitops.snapshot import SourceSnapshot
from tests.support.builders.sources import MemoryCluster, a_snapshot, until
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


Scenario = Callable[[ScriptedProvider, MemoryCluster, SourceRunner], Awaitable[None]]


def run_scenario(content: SourceSnapshot | Exception, scenario: Scenario) -> tuple[ScriptedProvider, MemoryCluster]:
    """Run the scenario in virtual time while a runner syncs `content`."""

    async def main() -> tuple[ScriptedProvider, MemoryCluster]:
        provider, cluster = ScriptedProvider(content), MemoryCluster()
        runner = SourceRunner("infra", provider, cluster, VirtualClock())
        sync_task = asyncio.create_task(runner.run())
        try:
            await until(lambda: bool(cluster.reports))
            await scenario(provider, cluster, runner)
        finally:
            sync_task.cancel()
            await asyncio.gather(sync_task, return_exceptions=True)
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
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        assert [snapshot.label for snapshot in cluster.deployed] == ["one"]
        report = cluster.reports[-1]
        assert (report.name, report.seen, report.revision, report.error) == ("infra", "one", "r1", "")

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_reports_a_warning_and_still_deploys() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        assert len(cluster.deployed) == 1
        assert (cluster.reports[-1].error, cluster.reports[-1].warnings) == ("", ("no effect (join them)",))
        await poll_again(provider, a_snapshot("a"))
        assert cluster.reports[-1].warnings == ()

    warning = Problem("source.override.ignored", "no effect", hint="join them", severity="warning")
    run_scenario(dataclasses.replace(a_snapshot("a"), warnings=(warning,)), scenario)


def test_gitops_sync_does_not_redeploy_or_report_if_nothing_changed() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        await poll_again(provider)
        await poll_again(provider, a_snapshot("a"))
        assert (len(cluster.deployed), len(cluster.reports)) == (1, 1)

    run_scenario(a_snapshot("a"), scenario)


def test_git_sync_error_includes_the_commit_id() -> None:
    async def scenario(_origin: ScriptedProvider, cluster: MemoryCluster, _runner: SourceRunner) -> None:
        assert cluster.reports[0].error.endswith("(commit 1234567890ab)")

    run_scenario(dataclasses.replace(broken(), label="1234567890abcdef", author="Ann <ann@example.com>"), scenario)


def test_git_sync_reports_a_long_outage_once_then_deploys_the_newest_commit() -> None:
    away = StackdError("source.git.failed", "git ls-remote: no route to host")

    class Looked(ScriptedProvider):
        async def changed(self) -> None:
            await asyncio.sleep(30)

    async def main() -> None:
        provider, cluster = Looked(a_snapshot("a")), MemoryCluster()
        sync_task = asyncio.create_task(SourceRunner("infra", provider, cluster, VirtualClock()).run())
        for content, seconds in ((a_snapshot("a"), 60), (away, 3600), (a_snapshot("a", "b", label="two"), 60)):
            provider.content = content
            await asyncio.sleep(seconds)
        sync_task.cancel()
        await asyncio.gather(sync_task, return_exceptions=True)
        assert provider.polls > 120
        assert [(report.seen, report.error_code) for report in cluster.reports] == [
            ("one", ""),
            ("one", "source.git.failed"),
            ("two", ""),
        ]
        assert ([one.label for one in cluster.deployed], cluster.stacks) == (["one", "two"], {"a", "b"})

    run(main())


def test_git_sync_reports_skipped_rejected_and_deferred_commits() -> None:
    between = (SkippedCommit(commit="two", author="Ann", subject="typo", newer="three"),)
    asked: list[str] = []

    async def overtaken(known: str) -> tuple[SkippedCommit, ...]:
        asked.append(known)
        return between

    def commit(content: SourceSnapshot, label: str) -> SourceSnapshot:
        return dataclasses.replace(content, label=label, author="Ann", subject=f"make {label}", skipped_commits=overtaken)

    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, _runner: SourceRunner) -> None:
        assert (cluster.reports[0].passed, asked) == ((), [])
        await poll_again(provider, commit(broken(), "three"))
        assert asked == ["one"]
        *others, refused = cluster.reports[-1].passed
        assert tuple(others) == between
        assert (refused.commit, refused.author, refused.subject) == ("three", "Ann", "make three")
        assert refused.error.startswith('web.yaml:3:5: unknown key "imaeg"')

        cluster.refuse, cluster.waits = Rejected(code=UNAPPROVED, message=""), (Wait(stack="", reason=WaitReason.APPROVAL),)
        await poll_again(provider, commit(a_snapshot("a"), "four"))
        assert [(one.commit, one.error) for one in cluster.reports[-1].passed] == [("two", ""), ("four", "")]
        reports = len(cluster.reports)
        await poll_again(provider)
        assert len(cluster.reports) == reports, "an unchanged status is reported only once"
        assert asked == ["one", "three"]

    run_scenario(commit(a_snapshot("a"), "one"), scenario)


def test_gitops_sync_updates_the_poll_time_even_if_nothing_changed() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        first = runner.polled_at
        await poll_again(provider)
        assert runner.polled_at > first > 0
        assert SourceRunners([runner]).last_polls() == {"infra": runner.polled_at}
        assert len(cluster.reports) == 1

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_deploys_nothing_on_error_and_reports_error_and_recovery_once() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        await poll_again(provider, broken())
        await poll_again(provider, broken())
        assert len(cluster.reports) == 2
        assert cluster.reports[1].error_code == "spec.key.unknown"
        assert cluster.reports[1].error == ('web.yaml:3:5: unknown key "imaeg" (and 1 more) (did you mean "image"?)')
        await poll_again(provider, a_snapshot("a"))
        assert (cluster.reports[2].error, cluster.reports[2].seen) == ("", "one")
        assert len(cluster.deployed) == 1
        assert cluster.stacks == {"a"}

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_prunes_nothing_when_the_source_is_unreadable() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        await poll_again(provider, StackdError("source.git.failed", "git fetch: no route to host"))
        assert cluster.stacks == {"a", "b"}
        assert cluster.pruned == [()]
        assert (cluster.reports[-1].error_code, cluster.reports[-1].seen) == ("source.git.failed", "one")

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_prunes_a_stack_removed_from_the_source() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        await poll_again(provider, a_snapshot("a", label="two"))
        assert cluster.stacks == {"a"}
        assert cluster.pruned == [(), ("b",)]

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_reports_a_prune_that_needs_approval_and_applies_it_once_approved() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        await poll_again(provider, a_snapshot(label="two"))
        assert cluster.stacks == {"a", "b"}
        assert cluster.reports[-1].held_prune == ("a", "b")
        await runner.sync_now()
        assert cluster.stacks == {"a", "b"}
        await runner.sync_now(approve_prune=True)
        assert cluster.stacks == set()
        assert cluster.reports[-1].held_prune == ()

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_redeploys_a_manually_removed_stack() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        cluster.stacks.discard("a")
        await poll_again(provider)
        assert cluster.stacks == {"a", "b"}

    run_scenario(a_snapshot("a", "b"), scenario)


def test_gitops_sync_reports_a_rejected_deploy_and_retries_it() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        cluster.refuse = Rejected(code="deploy.owner", message="somebody else owns it")
        await poll_again(provider, a_snapshot("a", "b", label="two"))
        assert cluster.reports[-1].error_code == "deploy.owner"
        with pytest.raises(Refused):
            await runner.sync_now()
        cluster.refuse = None
        await poll_again(provider)
        assert (cluster.reports[-1].error, cluster.stacks) == ("", {"a", "b"})

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_reports_a_policy_violation_with_its_file_position() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        found = Violation(code="policy.path", message="a_web is too much", hint="ask", stack="a", key="services.web.image")
        cluster.refuse = Rejected(code=found.code, message=found.message, hint=found.hint, violations=(found, found))
        await poll_again(provider, a_snapshot("a", "b", label="two"))
        assert cluster.reports[-1].error_code == "policy.path"
        assert cluster.reports[-1].error == "a.yaml:3:12: a_web is too much (and 1 more) (ask)"
        with pytest.raises(Refused):
            await runner.sync_now()

    run_scenario(a_snapshot("a"), scenario)


def test_manual_sync_redeploys_even_if_the_stack_files_are_unchanged() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        await runner.sync_now()
        assert [snapshot.label for snapshot in cluster.deployed] == ["one", "one"]

    run_scenario(a_snapshot("a"), scenario)


def test_gitops_sync_loop_survives_an_unexpected_exception_while_reading() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        assert cluster.reports[-1].error_code == "source.failed"
        await poll_again(provider, a_snapshot("a"))
        assert cluster.stacks == {"a"}

    run_scenario(ValueError("a bug"), scenario)


def test_all_gitops_sources_are_synced_until_stopped() -> None:
    async def main() -> None:
        providers, cluster = [ScriptedProvider(a_snapshot("a")), ScriptedProvider(a_snapshot("b"))], MemoryCluster()
        sources = SourceRunners(
            [SourceRunner(f"s{number}", provider, cluster, SystemClock()) for number, provider in enumerate(providers)]
        )
        running = asyncio.create_task(sources.run())
        await until(lambda: len(cluster.reports) == 2)
        await sources.sync_now("s1", approve_prune=False)
        await sources.sync_now("", approve_prune=False)
        assert [provider.polls for provider in providers] == [2, 3]
        with pytest.raises(NotFound):
            await sources.sync_now("s2", approve_prune=False)
        await sources.stop()
        assert all(provider.closed for provider in providers)
        await running

    asyncio.run(main())


def test_gitops_sync_polls_once_when_a_deploy_window_opens() -> None:
    async def scenario(provider: ScriptedProvider, cluster: MemoryCluster, runner: SourceRunner) -> None:
        opens = after(VirtualClock().now(), MINUTE)
        cluster.waits = (Wait(stack="a", reason=WaitReason.WINDOW, until=opens),)
        await poll_again(provider, a_snapshot("a", label="two"))
        assert cluster.reports[-1].waits == cluster.waits
        cluster.refuse = Rejected(code="deploy.owner", message="it belongs to somebody else")
        await asyncio.sleep(60)
        assert cluster.reports[-1].error
        assert VirtualClock().now() >= opens
        polls = provider.polls
        await asyncio.sleep(3600)
        assert provider.polls == polls, "a failed deploy is retried at the usual interval"
        cluster.refuse, cluster.waits = None, ()
        await poll_again(provider)
        assert ([one.label for one in cluster.deployed], cluster.reports[-1].waits) == (["one", "two", "two"], ())

    run_scenario(a_snapshot("a"), scenario)
