"""A registry that doesn't answer delays a commit once, and not at each step of its `needs`."""

from __future__ import annotations

import asyncio

from stackd.base.time import SECOND
from stackd.manager.deploy.image_tags import REGISTRY_TIMEOUT_SECONDS, TagResolver
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import POLL
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import at_once, play
from tests.support.builders.planned_source import PlannedSource
from tests.support.simulator.loop import VirtualClock

IDLE = "services: {web: {image: 'web:1', deploy: {replicas: 0}}}\n"
CHAIN = "stacks: {b: {needs: [a]}, c: {needs: [b]}}\n"


def test_only_the_first_step_of_a_chain_waits_for_the_registry() -> None:
    asked = []

    async def never_answer(image):
        asked.append(image)
        await asyncio.Event().wait()

    async def main(manager):
        source = await PlannedSource(manager).add()
        source.commit({"a.yaml": IDLE, "b.yaml": IDLE, "c.yaml": IDLE, ".stackd.yaml": CHAIN})
        tags = TagResolver(lambda: manager.view, never_answer)
        deployer = SourceDeployer(manager.writer, manager.key, tags=tags, off_loop=at_once)
        watcher = SourceWatcher("main", source, deployer, VirtualClock())
        began = manager.writer.deadline_time()
        for _ in "abc":
            await watcher.sync_now(POLL)
        waited = (manager.view.stored_releases("c")[-1].created_at - began) / SECOND
        assert REGISTRY_TIMEOUT_SECONDS <= waited < REGISTRY_TIMEOUT_SECONDS + 1
        assert asked == ["web:1"]

    play(main, FaultyNode())
