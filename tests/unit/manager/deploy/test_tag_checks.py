"""`stackd image outdated` says for each deployed tag whether it has moved, or why that is unknown."""

from __future__ import annotations

import pytest

from stackd.api.control.tag_checks import CHECK_TAGS, CheckTagsRequest
from stackd.base.errors import NotFound, Refused
from stackd.engine.admit.inputs import PutUser
from stackd.engine.state.values import SYSTEM
from tests.support.builders.live_manager import ANN, LiveManager
from tests.support.simulator.loop import run
from tests.unit.manager.auth.stack_limits_support import CI, LIMIT, a_stack

OLD, NEW = "sha256:" + "1" * 64, "sha256:" + "2" * 64


def test_each_tag_is_moved_current_or_unknown_and_a_limited_user_checks_only_the_own() -> None:
    async def main() -> None:
        async with LiveManager().running() as live:
            live.registry = dict.fromkeys(("shop:1", "blog:1", "docs:1"), OLD)
            for name in ("shop", "blog", "docs", "wiki"):
                await live.apply(a_stack(name))
            await live.apply(a_stack("fixed", image=f"fixed@{OLD}"))
            await live.submit(PutUser(name="ci", role=CI.role, principal=SYSTEM, limit=LIMIT))
            live.registry["blog:1"] = NEW
            live.registry_errors["docs:1"] = "unreachable"

            own = await live.calls.call(CHECK_TAGS, CheckTagsRequest(), CI)
            assert [(check.image, check.state) for check in own.items] == [("shop:1", "current")]
            assert live.tags.newer() == {}
            with pytest.raises(Refused):
                await live.calls.call(CHECK_TAGS, CheckTagsRequest(stacks=("blog",)), CI)
            with pytest.raises(NotFound):
                await live.calls.call(CHECK_TAGS, CheckTagsRequest(stacks=("shpo",)), ANN)

            checks = (await live.calls.call(CHECK_TAGS, CheckTagsRequest(), ANN)).items
            assert [(check.image, check.state, check.code) for check in checks] == [
                ("blog:1", "moved", ""),
                ("docs:1", "unknown", "image.registry.unreachable"),
                ("shop:1", "current", ""),
                ("wiki:1", "unknown", ""),
            ]
            assert checks[0].command == "stackd service update --image blog:1 blog_web"
            assert live.tags.newer() == {"blog:1": ("blog_web",)}

    run(main())
