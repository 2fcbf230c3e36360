"""A commit whose constraint would stop every task of a global service is held like a removal."""

import pytest

from stackd.base.errors import StackdError
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app


def everywhere(constraint, image="app:1"):
    return {"shop.yaml": app(image, f"deploy: {{mode: global, placement: {{constraints: [{constraint}]}}}}")}


def test_constraint_that_no_node_satisfies_needs_approval():
    async def story(manager):
        def running():
            return manager.view.ledger.running.count(manager.service().id)

        source = await PlannedSource(manager).add()
        await source.push(everywhere("node.labels.disk != hdd"))
        await source.push(everywhere("node.labels.disk != tape"))
        with pytest.raises(StackdError, match="every task of shop_web would stop") as held:
            await source.push(everywhere("node.labels.dsik == ssd"))
        assert (held.value.code, running()) == ("source.placement.held", 1)
        assert any("--approve-prune" in one.hint for one in (await source.plan()).warnings)

        await source.sync(approve_prune=True)
        assert running() == 0
        await source.push(everywhere("node.labels.other == ssd", "app:2"))  # nothing is left to lose

    play(story)
