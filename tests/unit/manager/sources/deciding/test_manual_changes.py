"""Which deployments of a source undo a manual change."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import ScaleService
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.values import RevisionState
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

SHOP = app(more="secrets: [blog_key]") + "secrets: {blog_key: {external: true}}"
BLOG = app("blog:1", "secrets: [key]") + "secrets: {key: {file: key.txt}}"
NEW_SHOP, NEW_BLOG = {"shop.yaml": SHOP.replace(":1", ":2")}, {"blog.yaml": BLOG.replace(":1", ":2")}


@pytest.mark.parametrize(
    ("change", "replicas"),
    [
        (NEW_BLOG, 3),
        (NEW_BLOG | NEW_SHOP | {".stackd.yaml": "stacks: {shop: {approval: manual}}"}, 3),
        (NEW_SHOP, 1),
        ({"key.txt": "two"}, 1),
    ],
)
def test_commit_undoes_a_manual_change_only_in_the_stacks_that_it_changes(change, replicas):
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": SHOP, "blog.yaml": BLOG, "key.txt": "one"})
        await manager.writer.execute(ScaleService(name="shop_web", replicas=3, principal=ANN.principal, override=True))
        source.commit(change)
        (shop,) = (service for service in (await source.plan()).services if service.name == "shop_web")
        assert (shop.action != "unchanged", bool(shop.differs)) == (change != NEW_BLOG, change == NEW_BLOG)
        for _ in range(2):  # the second poll is that of a new leader
            await source.sync(force=False)
            await manager.until(lambda: latest_revision(manager.view, "main").finished_at)
        assert manager.service("shop_web").settings.replicas == replicas
        assert latest_revision(manager.view, "main").state is RevisionState.CONVERGED
        await source.push({})
        assert manager.service("shop_web").settings.replicas == 1

    play(story)
