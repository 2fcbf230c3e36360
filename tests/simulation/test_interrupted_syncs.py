"""Crosses each gate and consent with interruptions. Every history must end like its undisturbed twin.

A history yields wherever it may be interrupted.
"""

from __future__ import annotations

from functools import cache

import pytest
from msgspec.structs import replace

from stackd.engine.state.sources.reasons import waiting_removals
from tests.support.builders.commits import FaultyNode
from tests.support.builders.gated_source import GatedSource, database
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import app
from tests.support.simulator.stacks import a_service, a_stack


async def window(source):
    await source.change(f"stacks: {{shop: {{{source.window}}}}}", shop=app("v2"))
    yield


async def no_approval(source):
    await source.change("stacks: {shop: {approval: manual}}", shop=app("v2"))
    yield


async def approval_and_window(source):
    await source.change(f"stacks: {{shop: {{approval: manual, {source.window}}}}}", shop=app("v2"))
    yield
    await source.approve()
    yield
    await source.change()
    yield


async def approval_and_image(source):
    source.manager.registry_errors["v2"] = "missing"
    await source.change("stacks: {shop: {approval: manual}}", shop=app("v2"))
    await source.approve()
    await source.poll()
    yield
    source.manager.registry_errors.clear()


async def separate_pushes(source):
    await source.change(f"revert_group: all\non_error: stop\n{source.window}", shop=app("v2"))
    yield
    await source.change(blog=app("bad"))
    yield


async def one_push(source):
    await source.change(source.window, shop=app("v2"), blog=app("bad"))
    yield


async def one_push_to_one_group(source):
    await source.change(f"revert_group: all\n{source.window}", shop=app("v2"), blog=app("bad"))
    yield


async def separate_pushes_with_skipping(source):
    await source.change(f"revert_group: all\n{source.window}", shop=app("v2"))
    await source.change(blog=app("bad"))
    yield


async def removal_and_window(source):
    await source.change(f"prune: manual\n{source.window}", blog=None)
    await source.poll(approve_prune=True)
    yield


async def removal_and_approval(source):
    await source.change("prune: manual\nstacks: {blog: {approval: manual}}", blog=None)
    await source.poll(approve_prune=True)
    yield
    await source.approve()


async def removal_and_image(source):
    source.manager.registry_errors["v2"] = "missing"
    await source.change("prune: manual\non_error: stop", shop=app("v2"), blog=None)
    await source.poll(approve_prune=True)
    yield
    source.manager.registry_errors.clear()


async def adoption_and_window(source):
    await source.manager.apply(a_stack("chat", a_service()))
    await source.change(source.window, chat=app("v2"))
    await source.poll(adopt=True)
    yield


async def abandoned_volume_and_window(source):
    await source.change(source.window, db=database("files", "v2"))
    await source.poll(abandoned=("db_data",))
    yield


HISTORIES = {
    window: {"shop": "v2"},
    no_approval: {},
    approval_and_window: {"shop": "v2"},
    approval_and_image: {"shop": "v2"},
    separate_pushes: {"shop": "v2"},
    one_push: {"shop": "v2"},
    one_push_to_one_group: {},
    separate_pushes_with_skipping: {"shop": "v2"},
    removal_and_window: {"blog": None},
    removal_and_approval: {"blog": None},
    removal_and_image: {"shop": "v2", "blog": None},
    adoption_and_window: {"chat": "v2"},
    abandoned_volume_and_window: {"db": "v2"},
}
"""The images that each history must have changed in the end."""

FIRST = dict.fromkeys(("shop", "blog", "wiki", "db"), "v1")


async def nothing(source):
    pass


async def restart(source):
    source.restart()
    await source.poll()


async def restart_during_outage(source):
    source.is_reachable = False
    await restart(source)
    source.is_reachable = True
    await source.change()


async def corrected_typo(source):
    await source.change(wiki="services: {web: {imaeg: v1}}")
    await source.change(wiki=database("pages"))


async def undone_refusal(source):
    files = source.files
    await source.change(wiki=app("v1", "networks: [gone]") + "networks: {gone: {external: true}}")
    source.files = files
    await source.poll()


async def undone_volume_change(source):
    files = source.files
    await source.change(wiki=database("other"))
    source.files = files
    await source.poll()


async def blanked_waits(source):
    source.manager.view.source_statuses[source.name] = replace(source.status, waits=())
    await source.change()


@cache
def ending(history, interruption):
    async def story(manager):
        source = await GatedSource(manager).start()
        async for _ in history(source):
            await interruption(source)
            assert source.images() == FIRST, "a change has passed a closed gate"
        await source.open_window()
        releases = {stack: len(manager.view.stored_releases(stack)) for stack in source.images()}
        return source.images(), releases, source.waits(), waiting_removals(source.status), source.error.message

    return play(story, FaultyNode())


@pytest.mark.parametrize("history", HISTORIES)
def test_an_undisturbed_history_deploys_what_has_passed_its_gates(history):
    expected = {stack: image for stack, image in (FIRST | HISTORIES[history]).items() if image}
    assert ending(history, nothing)[0] == expected


@pytest.mark.parametrize(
    "interruption", [restart, restart_during_outage, corrected_typo, undone_refusal, undone_volume_change, blanked_waits]
)
@pytest.mark.parametrize("history", HISTORIES)
def test_an_interrupted_history_ends_like_its_undisturbed_twin(history, interruption):
    assert ending(history, interruption) == ending(history, nothing)
