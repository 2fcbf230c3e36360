"""Tests of rolling a source's stacks back to an earlier revision while automatic sync is on."""

from __future__ import annotations

import pytest

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.api.control.revisions import DIFF, PREVIEW_ROLLBACK, ROLLBACK_REVISION, DiffRequest, RollbackRevisionRequest
from stackd.api.control.service import HISTORY, STATUS, HistoryRequest
from stackd.api.control.sources import (
    APPROVE_SOURCE,
    PUT_SOURCE,
    SOURCES,
    ApproveSourceRequest,
    PutSourceRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import NotFound, Refused, Unavailable
from stackd.engine.admit.inputs import FreeStacks, PutSource, PutUser, ScaleService, UpdateCluster
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, SourceKind, UserRole
from stackd.manager.deploy.revisions import RevisionHandlers
from stackd.spec.stack import ContainerSpec, External, ExternalKind, FileRef, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.commits import Repository
from tests.support.builders.live_manager import ANN, LiveManager, play


def test_rollback_restores_all_stacks_and_pauses_git_sync_until_a_newer_commit() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1")
        await repository.push("bbbb2222", shop="v2", blog="v2", wiki="v1")

        done = await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
        assert (done.revision.commit, done.left, done.changed) == ("aaaa1111", "bbbb2222", True)
        assert done.gone == ("wiki_web",)
        assert repository.images() == {"shop_web": "v1", "blog_web": "v1"}

        await repository.poll()  # as a new leader without poll history
        assert repository.images() == {"shop_web": "v1", "blog_web": "v1"}
        status = await manager.calls.call(STATUS, Empty(), ANN)
        (source,) = status.sources
        assert (source.standing, source.label, source.hold.commit) == ("held", "aaaa1111", "bbbb2222")
        assert "source main was rolled back to aaaa1111, and is waiting for a new commit" in [
            problem.what for problem in status.problems
        ]
        assert (source.error, status.sync) == ("", "out-of-sync")
        latest = (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items[0]
        assert (latest.commit, latest.back_from, latest.principal) == ("aaaa1111", "bbbb2222", "local-user:ann")

        await repository.push("cccc3333", shop="v3", blog="v1")
        assert repository.images() == {"shop_web": "v3", "blog_web": "v1"}
        assert manager.view.sources.get("main").hold is None

    play(story)


def test_second_rollback_goes_further_back_and_resume_deploys_the_current_commit() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        for number in (1, 2, 3):
            await repository.push(f"commit{number}", shop=f"v{number}")
        for expected in ("v2", "v1"):
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
            assert repository.images() == {"shop_web": expected}
            assert manager.view.sources.get("main").hold.commit == "commit3"
        with pytest.raises(NotFound, match="no earlier converged revision"):
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
        await manager.submit(FreeStacks(source="main", stacks=(), principal=ANN.principal))
        await repository.poll()
        assert repository.images() == {"shop_web": "v3"}

        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision="commit1"), ANN)
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision="commit3"), ANN)
        assert manager.view.sources.get("main").hold is None, "it is where it was"

    play(story)


def test_rollback_finds_a_deployment_by_the_id_prefix_that_apply_prints() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        (first,) = manager.view.revisions.values()
        await repository.push("bbbb2222", shop="v2")
        assert len(first.id) > 12
        done = await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=first.id[:12]), ANN)
        assert done.revision.commit == "aaaa1111"

    play(story)


def test_rollback_that_removes_most_stacks_needs_approve_prune() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        await repository.push("bbbb2222", shop="v1", blog="v1", wiki="v1")
        with pytest.raises(Refused) as refused:
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
        assert refused.value.code == "revision.prune"
        assert len(repository.images()) == 3
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(approve_prune=True), ANN)
        assert list(repository.images()) == ["shop_web"]

    play(story)


def test_rollback_changes_nothing_if_the_git_files_that_the_old_version_mounts_are_gone() -> None:
    """This happens after a restore from backup."""

    async def gone(_contents: object) -> None:
        raise Unavailable("content.nowhere", "no manager gives the content")

    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        await repository.push("bbbb2222", shop="v2")
        with pytest.raises(Unavailable):
            await RevisionHandlers(manager.writer, gone, None).roll_back(RollbackRevisionRequest(), ANN)
        assert repository.images() == {"shop_web": "v2"}

    play(story)


def test_diff_of_two_deployments_lists_changes_across_all_stacks() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1")
        await repository.push("bbbb2222", shop="v2", wiki="v1")
        for request in (DiffRequest(before=""), DiffRequest(before="aaaa"), DiffRequest(before="aaaa1", after="bbbb")):
            found = await manager.calls.call(DIFF, request, ANN)
            changes = [(one.service, one.action, one.field, one.before, one.after) for one in found.changes]
            assert changes == [
                ("blog_web", "remove", "", "", ""),
                ("shop_web", "update", "image", "v1", "v2"),
                ("wiki_web", "create", "", "", ""),
            ]
        backwards = await manager.calls.call(DIFF, DiffRequest(before="bbbb", after="aaaa"), ANN)
        assert [one.action for one in backwards.changes] == ["create", "update", "remove"]
        for name in ("cccc", "aaa"):
            with pytest.raises(NotFound):
                await manager.calls.call(DIFF, DiffRequest(before=name), ANN)

    play(story)


def test_git_source_that_requires_approval_deploys_no_commit_until_it_is_approved() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        signers = "ann@example.com ssh-ed25519 AAAAC3Nza\n"
        manual = PutSourceRequest(name="main", git="https://git.test/ops.git", needs_approval=True, signers=signers)
        await manager.calls.call(PUT_SOURCE, manual, ANN)
        await repository.poll()
        assert not (await manager.calls.call(SOURCES, Empty(), ANN)).items[0].awaits, "what runs has needed none"

        await repository.push("bbbb2222", shop="v2")
        await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
        await repository.poll()
        assert repository.images() == {"shop_web": "v1"}, "a manager that is started again lets nothing through"
        assert manager.view.sources.get("main").signers == signers
        (source,) = (await manager.calls.call(SOURCES, Empty(), ANN)).items
        assert (source.standing, source.awaits, source.error) == ("awaiting-approval", "bbbb2222", "")
        with pytest.raises(Refused, match="another commit"):
            await manager.calls.call(APPROVE_SOURCE, ApproveSourceRequest(name="main", commit="cccc"), ANN)

        await manager.calls.call(APPROVE_SOURCE, ApproveSourceRequest(name="main", commit="bbbb2222"), ANN)
        await repository.poll()
        assert repository.images() == {"shop_web": "v2"}
        assert (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items[0].approved_by == "local-user:ann"

    play(story)


def test_deployer_can_roll_back_to_a_commit_using_the_host_privileges_granted_to_its_repository() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        wide = PutSourceRequest(name="main", git="https://git.test/ops.git", allowed=("host",))
        await manager.calls.call(PUT_SOURCE, wide, ANN)
        await manager.submit(UpdateCluster(principal=SYSTEM, disallow=("host",)))
        await manager.submit(PutUser(name="dan", role=UserRole.DEPLOYER, principal=SYSTEM))
        await repository.push("aaaa1111", shop="v1")
        await repository.push("bbbb2222", shop="v2", privileged=True)
        deployer = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="dan"), role=UserRole.DEPLOYER)
        for commit, image in (("aaaa1111", "v1"), ("bbbb2222", "v2")):
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=commit), deployer)
            assert repository.images() == {"shop_web": image}

    play(story)


def test_rollback_preview_compares_with_what_runs_and_is_refused_once_it_is_outdated() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1")
        await repository.push("bbbb2222", shop="v2", blog="v1", wiki="v1")
        await manager.submit(ScaleService(name="blog_web", replicas=4, principal=SYSTEM, override=True))

        preview = await manager.calls.call(PREVIEW_ROLLBACK, RollbackRevisionRequest(), ANN)
        assert (preview.target.commit, [one.commit for one in preview.skipped]) == ("aaaa1111", ["bbbb2222"])
        assert [(one.service, one.action, one.before, one.after) for one in preview.changes] == [
            ("blog_web", "update", "4", "1"),
            ("shop_web", "update", "v2", "v1"),
            ("wiki_web", "remove", "", ""),
        ]
        assert (repository.images()["shop_web"], preview.warnings) == ("v2", ())

        await repository.push("cccc3333", shop="v3", blog="v1", settle=False)
        with pytest.raises(Refused, match="since the preview"):
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(latest=preview.latest), ANN)
        await repository.push("dddd4444", shop="v4", blog="v1")
        unproven = await manager.calls.call(PREVIEW_ROLLBACK, RollbackRevisionRequest(revision="cccc"), ANN)
        assert unproven.warnings == ("cccc3333 was never deployed successfully in full (superseded: superseded by dddd4444)",)

    play(story)


def test_rollback_preview_omits_an_unchanged_external_secret() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await manager.calls.call(CREATE_SECRET, FileRequest(name="key", data=b"1"), ANN)
        externals = (External(kind=ExternalKind.SECRET, name="key"),)
        for image in ("v1", "v2"):
            container = ContainerSpec(image=image, secrets=(FileRef(source="key", target="key"),))
            web = ServiceSpec(name="web", task=TaskSpec(container=container))
            await manager.deploy_from_source(StackSpec(name="shop", services=(web,), externals=externals))
            await manager.until(repository.converged)
        first = min(manager.view.revisions.values(), key=lambda row: row.created_at)
        preview = await manager.calls.call(PREVIEW_ROLLBACK, RollbackRevisionRequest(revision=first.id), ANN)
        assert [one.field for one in preview.changes] == ["image"]

    play(story)
