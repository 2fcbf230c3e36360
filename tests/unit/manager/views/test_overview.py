"""The status is memoized for each stack, and still shows what other stacks do to it."""

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.planned_source import PlannedSource, app

ROUTER = {"routers.a.rule": "Host(`shop.test`)", "services.a.loadbalancer.server.port": "80"}


def labelled(labels):
    labels = {f"traefik.http.{key}": value for key, value in labels.items()}
    return app(more=f"labels: {labels}")


def with_applied_stacks(story):
    async def main(manager):
        async def apply(name, text):
            """Deploy a stack, and return the status."""
            reader.files = {f"{name}.yaml": text}
            (stack,) = (await reader.snapshot()).stacks
            await manager.apply(stack.spec)
            await manager.settle()
            return await manager.calls.call(STATUS, Empty(), ANN)

        reader = await PlannedSource(manager).add(allowed=("host",))
        await manager.writer.execute(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=ANN.principal))
        await story(manager, apply)

    play(main)


def warnings_of(status, name):
    return [warning.message for stack in status.stacks if stack.name == name for warning in stack.warnings]


def test_a_route_follows_the_middleware_of_another_stack():
    async def story(_, apply):
        await apply("proxy", labelled({"middlewares.zip.compress": "true"}))
        status = await apply("shop", labelled(ROUTER | {"routers.a.middlewares": "zip"}))
        assert (warnings_of(status, "shop"), len(status.names[0].rules)) == ([], 1)
        status = await apply("proxy", app())
        assert warnings_of(status, "shop") == ["shop_web: shop.test is not served: the middleware zip is not defined"]
        assert status.names[0].message == "the middleware zip is not defined"

    with_applied_stacks(story)


def test_a_stack_is_warned_once_one_of_another_owner_shares_its_volume():
    async def story(manager, apply):
        uses = app(more="volumes: ['data:/data']") + "volumes: {data: {name: common}}"
        await PlannedSource(manager).push({"blog.yaml": uses})
        assert warnings_of(await apply("shop", app()), "blog") == []
        assert warnings_of(await apply("shop", uses), "blog") == [
            'blog_web shares the volume "common" with shop_web of a manual deployment'
        ]
        assert warnings_of(await apply("shop", app()), "blog") == []

    with_applied_stacks(story)
