"""One environment never takes the host name of another in silence."""

import pytest

from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.manager.views.stacks.sharing import sharing_warnings
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.planned_source import PlannedSource, app


@pytest.mark.parametrize("production", ["production", ""])
def test_a_priority_does_not_take_a_route_and_a_path_is_warned_of(production):
    async def story(manager):
        async def apply(name, rule="", **environment):
            labels = {
                "routers.a.rule": f"Host(`shop.test`){rule}",
                "routers.a.priority": "9",
                "services.a.loadbalancer.server.port": "80",
            }
            labels = {f"traefik.http.{key}": value for key, value in labels.items()}
            reader.files = {f"{name}.yaml": app(more=f"labels: {labels}")}
            (stack,) = (await reader.snapshot()).stacks
            await manager.calls.call(APPLY, ApplyRequest(stacks=(stack.spec,), files=(stack.file,), **environment), ANN)
            return [one.message for one in sharing_warnings(manager.view, name)]

        reader = await PlannedSource(manager).add()
        await manager.writer.execute(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=ANN.principal))
        assert await apply("shop", environment=production) == await apply("maintenance") == []
        with pytest.raises(Refused, match="already used by shop_web"):
            await apply("shop-staging", environment="staging", suffix="-staging")
        assert await apply("shop-staging", " && PathPrefix(`/api`)", environment="staging", suffix="-staging") == [
            'shop-staging_web shares the host name "shop.test" with shop_web of another environment'
        ]

    play(story)
