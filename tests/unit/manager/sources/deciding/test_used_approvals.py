"""An approval doesn't let a stack return to its commit once a later commit has changed that stack."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.commits import RETRY_COMMIT, CommitResultRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.engine.admit.inputs import ApproveSource, PutSource
from stackd.engine.outcome import revisions
from stackd.engine.slots.releases import manifest_retention
from stackd.engine.state.values import SYSTEM
from tests.support.builders.gated_source import GatedSource, window_setting
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.builds.builds_support import Project, image

NO_GATES = "{}"
GATES = pytest.mark.parametrize("gate", ["approval", "window"])


def with_source(story, **options):
    async def main(manager):
        await story(await GatedSource(manager).start(**options))

    play(main)


async def deploy_approved(source, gate, **stacks):
    """Take a commit through its gate, with `--now` for a window, and return its ID."""
    await source.change({"approval": "approval: manual", "window": source.window}[gate], **stacks)
    assert set(source.waits().values()) == {gate}
    await source.approve(at_once=gate == "window")
    await source.poll()
    assert not source.waits()
    return source.status.seen


@GATES
def test_a_return_to_a_replaced_commit_waits_until_it_is_approved_again(gate):
    async def story(source):
        approved = await deploy_approved(source, gate, shop=app("v2"))
        await source.change(NO_GATES, shop=app("v3"))
        source.restart()
        await source.reset(approved)
        await source.poller.sync_now()
        assert source.images()["shop"] == "v3"
        assert source.waits() == {"shop": gate}
        (listed,) = (await source.manager.calls.call(SOURCES, Empty(), ANN)).items
        assert bool(listed.awaits) == (gate == "approval")

        await source.approve(at_once=gate == "window")
        await source.poll()
        assert source.images()["shop"] == "v2"

    with_source(story)


@GATES
@pytest.mark.parametrize("change", [{"blog": app("v3")}, {"blog": None}, {"mail": app("v3")}], ids=["new", "removed", "added"])
def test_an_approval_does_not_undo_what_a_later_commit_did_to_another_stack(gate, change):
    async def story(source):
        approved = await deploy_approved(source, gate, shop=app("v2"))
        await source.change(NO_GATES, **change)
        later = source.images()
        await source.reset(approved)
        assert source.images() == later
        assert source.waits() == dict.fromkeys(change, gate)

    with_source(story)


@GATES
def test_a_return_from_a_commit_that_changed_nothing_waits_for_nothing(gate):
    async def story(source):
        approved = await deploy_approved(source, gate, shop=app("v2"))
        await source.change()
        await source.reset(approved)
        assert not source.waits()

    with_source(story)


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_stack_that_still_waits_for_its_window_stays_approved(is_reset):
    async def story(source):
        blog = f"blog: {{approval: manual, {source.window}}}"
        await source.change(f"stacks: {{shop: {{approval: manual}}, {blog}}}", shop=app("v2"), blog=app("v2"))
        approved = source.status.seen
        await source.approve()
        await source.poll()
        await source.change(f"stacks: {{{blog}}}", shop=app("v3"))
        source.restart()
        if is_reset:
            await source.reset(approved)
            assert source.waits() == {"shop": "approval", "blog": "window"}
        await source.open_window()
        assert source.images()["blog"] == "v2"
        assert source.images()["shop"] == "v3"

    with_source(story)


def test_a_stack_that_still_waits_for_its_build_keeps_its_permission_to_skip_the_window():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        source = project.sources["main"]
        closed = f"build: true\n{window_setting(manager.clock.now())}"
        approved = await project.push({".stackd.yaml": closed, "shop/src/code": "2", "blog/stack.yaml": app("blog:2")})
        await project.execute(ApproveSource(name="main", commit=approved, principal=ANN.principal, at_once=True))
        await project.poll()
        await project.push({".stackd.yaml": "build: true", "blog/stack.yaml": app("blog:3")})
        await project.push(source.commits[approved])
        await project.run_builder("2")
        assert project.image() == image("2")
        assert project.waits() == [("blog", "window")]

    play(story)


def test_a_retry_needs_no_second_approval_but_does_not_revive_a_used_one():
    async def story(manager):
        project = Project(manager)
        await project.add("main")
        source = project.sources["main"]
        await project.push({"blog.yaml": app("v1")})
        approved = await project.push({".stackd.yaml": "approval: manual", "blog.yaml": app("v2")})
        await project.approve()
        await project.run("rollback blog --yes --detach", 0)
        await asyncio.sleep(60)
        assert source.images() == {"blog": "v1"}
        await project.calls.call(RETRY_COMMIT, CommitResultRequest(source="main", commit=approved), ANN)
        await project.poll()
        assert source.images() == {"blog": "v2"}

        await project.push({".stackd.yaml": NO_GATES, "blog.yaml": app("v3")})
        await project.push(source.commits[approved])
        await project.calls.call(RETRY_COMMIT, CommitResultRequest(source="main", commit=approved), ANN)
        await project.poll()
        assert source.images() == {"blog": "v3"}
        await project.run("approve main --yes --detach", 0)
        await project.poll()
        assert source.images() == {"blog": "v2"}

    play(story)


def test_a_used_approval_does_not_count_once_the_whole_source_needs_approvals():
    async def story(source):
        approved = await deploy_approved(source, "window", shop=app("v2"))
        await source.change(NO_GATES, shop=app("v3"))
        gated = replace(source.manager.view.sources["main"], needs_approval=True)
        await source.manager.writer.execute(PutSource(source=gated, principal=SYSTEM, with_credentials=True))
        await source.poll()
        assert not source.waits()
        await source.reset(approved)
        await source.open_window()
        assert source.images()["shop"] == "v3"

    with_source(story)


def test_an_approval_stays_used_up_when_the_history_is_shortened(monkeypatch):
    monkeypatch.setattr(revisions, "REVISIONS_KEPT", 2)
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)

    async def story(source):
        approved = await deploy_approved(source, "approval", shop=app("v2"))
        await source.change(NO_GATES, blog=None)
        removal = source.status.seen
        for number in range(3, 9):
            await source.change(shop=app(f"v{number}"))
        await asyncio.sleep(60)
        assert removal not in {row.label for row in source.manager.view.revisions.values()}
        await source.reset(approved)
        assert source.waits() == {"shop": "approval", "blog": "approval"}

    with_source(story)
