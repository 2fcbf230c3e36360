"""Tests of the revision history view."""

from __future__ import annotations

import dataclasses
from contextlib import suppress

import msgspec

from stackd.api.control.revisions import RevisionChangeView, RevisionView
from stackd.api.control.service import APPLY, HISTORY, STATUS, ApplyRequest, HistoryRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Position, Problem, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutSource, RaiseLevel
from stackd.engine.state.values import SYSTEM
from stackd.gitops.git.mirror import Commit
from stackd.gitops.settings.file import NO_SETTINGS, DeployRules, SourceSettings
from stackd.manager.views import history
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.diff.key_positions import KeyPosition
from stackd.spec.load import LoadedStack
from stackd.spec.stack import ServiceSpec
from tests.support.builders.commits import FaultyNode, Repository
from tests.support.builders.dependencies import deploy_with_migration
from tests.support.builders.engine import ToyCluster
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.simulator.stacks import a_service, a_stack


def with_environment(*variables: str) -> ServiceSpec:
    service = a_service()
    container = msgspec.structs.replace(service.task.container, env=variables)
    return msgspec.structs.replace(service, task=msgspec.structs.replace(service.task, container=container))


def test_history_shows_each_deployments_author_changes_result_and_duration() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.deploy_from_source(a_stack("blog", a_service()))
        await manager.settle()
        await manager.apply(a_stack("shop", a_service(image="img:v1")))
        await manager.settle()
        place = KeyPosition(service="shop_web", key="image", file="shop.yaml", line=4)
        stack = a_stack("shop", a_service(image="img:v2"))
        await manager.calls.call(APPLY, ApplyRequest(stacks=(stack,), files=("shop.yaml",), places=(place,)), ANN)

        latest, first, blog = (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items
        assert (latest.result, latest.duration_seconds, latest.finished_at) == ("rolling", None, None)
        assert latest.changes == (
            RevisionChangeView(
                service="shop_web",
                action="update",
                field="image",
                before="img:v1",
                after="img:v2",
                file="shop.yaml",
                line=4,
            ),
        )
        assert (first.result, first.principal, first.stacks, first.kept) == ("converged", "local-user:ann", ("shop",), True)
        assert first.duration_seconds is not None
        assert (blog.source, blog.commit) == ("main", "commit of blog")
        assert (await manager.calls.call(HISTORY, HistoryRequest(source="main"), ANN)).items == (blog,)
        assert (await manager.calls.call(HISTORY, HistoryRequest(limit=1), ANN)).items == (latest,)

    play(story)


def test_history_hides_environment_values() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        for word in ("hunter2", "hunter3"):
            await manager.apply(a_stack("shop", with_environment(f"PASSWORD={word}")))
            await manager.settle()
        found = (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items
        assert [change.field for change in found[0].changes] == ["environment"]
        assert "hunter" not in str(found)

    play(story)


def test_history_keeps_a_failed_deployments_errors_and_logs_after_its_tasks_are_gone() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        await repository.push("bbbb2222", shop="bad")
        await repository.push("cccc3333", shop="v2")
        bad = next(one for one in (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items if one.commit == "bbbb2222")
        assert bad.result == "failed"
        (evidence,) = bad.evidence
        assert (evidence.task, evidence.node, evidence.message) == ("shop_web.1", "host1", "exit 1")
        assert evidence.last_lines == ("no such table",)

    play(story, FaultyNode())


def test_history_shows_what_a_deployment_in_progress_waits_for() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    assert [one.message for one in history(cluster.view)] == [
        "shop_web waits until shop_migrate has completed (0 of 1)",
        "all services have converged",
    ]


def test_history_includes_commits_that_were_not_deployed() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        bad = Problem("spec.key.unknown", 'unknown key "imaeg"', Position("shop.yaml", 3, 5))
        await repository.refuse("bbbb2222", bad)
        assert [one.result for one in await history_of(manager)] == ["refused", "converged"]
        source = manager.view.sources["main"]
        needy = msgspec.structs.replace(source, needs_approval=True)
        await manager.submit(PutSource(source=needy, principal=SYSTEM, with_credentials=True))
        assert (await manager.calls.call(STATUS, Empty(), ANN)).sources[0].awaits == "", "approving it would change nothing"
        await manager.submit(PutSource(source=source, principal=SYSTEM, with_credentials=True))
        repository.between = (Commit("cccc3333", "Bob", "half of it"),)
        repository.settings = SourceSettings(stacks={"shop": DeployRules(needs_approval=True)})
        await repository.push("dddd4444", shop="v2")
        repository.between = ()
        assert [(one.commit, one.result) for one in await history_of(manager)][:2] == [
            ("dddd4444", "waiting"),
            ("cccc3333", "overtaken"),
        ]
        repository.settings = NO_SETTINGS
        await repository.push("eeee5555", shop="v3")

        found = await history_of(manager)
        assert [(one.commit, one.result, one.newer) for one in found] == [
            ("eeee5555", "converged", ""),
            ("dddd4444", "overtaken", "eeee5555"),
            ("cccc3333", "overtaken", "dddd4444"),
            ("bbbb2222", "refused", ""),
            ("aaaa1111", "converged", ""),
        ]
        assert (found[2].author, found[2].subject, found[2].id) == ("Bob", "half of it", "")
        assert found[3].message == 'shop.yaml:3:5: unknown key "imaeg"'
        assert await history_of(manager, limit=2) == found[:4]
        assert [one.commit for one in (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items] == [
            "eeee5555",
            "aaaa1111",
        ]

        await repository.push("bbbb2222", shop="v4")
        assert [one.result for one in await history_of(manager) if one.commit == "bbbb2222"] == ["converged"], (
            "it could be read at last"
        )

    play(story)


async def history_of(manager: LiveManager, limit: int = 0) -> tuple[RevisionView, ...]:
    return (await manager.calls.call(HISTORY, HistoryRequest(limit=limit, passed=True), ANN)).items


def test_phases_of_a_commit_begin_with_its_fetch() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("one", shop="img:v1")
        earlier = repository.commit
        await repository.push("two", shop="img:v2")
        repository.commit = dataclasses.replace(earlier, label="three", fetch_ns=2 * SECOND)
        await repository.poll()
        await manager.until(repository.converged)
        first, *others = history(manager.view)[0].phases
        assert (first.name, first.seconds) == ("fetch", 2)
        assert others

    play(story)


def test_history_includes_a_commit_whose_only_stack_is_skipped() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        await repository.skip("bbbb2222", "shop", Problem("spec.key.unknown", 'unknown key "imaeg"'))
        await repository.push("cccc3333", shop="v2")
        rows = await history_of(manager)
        assert [row.result for row in rows] == ["converged", "refused", "converged"]
        assert 'skipped stack shop: unknown key "imaeg"' in rows[1].message

    play(story, FaultyNode())


def test_skipped_commit_is_listed_once_after_a_part_of_it_is_deployed() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.skip("aaaa1111", "shop", Problem("spec.key.unknown", 'unknown key "imaeg"'))
        assert [row.result for row in await history_of(manager)] == ["refused"]

        blog = LoadedStack(a_stack("blog", a_service()), SourceMap(), (), "blog.yaml", ())
        repository.commit = dataclasses.replace(repository.commit, stacks=(blog,))
        with suppress(StackdError):
            await repository.poll()
        await manager.until(repository.converged)
        assert [bool(row.id) for row in await history_of(manager)] == [True]

    play(story)
