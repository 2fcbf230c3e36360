"""Tests that a plan foresees the clash of a published port with the proxy."""

import pytest

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.values import SYSTEM
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from tests.support.builders.live_manager import NODE, play


@pytest.mark.parametrize(
    ("entry", "keys", "clashes"),
    [
        ("on", "ports: ['80:8000']", True),
        ("on", "ports: ['8080:80', '443:443/udp']", False),
        ("8080:8443", "ports: ['80:8000']", False),
        ("off", "ports: ['80:8000']", False),
        ("off", "ports: ['80:8000'], x-stackd: {route: 'a.test:8000'}", True),
    ],
)
def test_plan_names_the_port_that_the_proxy_needs(entry, keys, clashes):
    stack = load_stack(f"services: {{web: {{image: a, {keys}}}}}".encode(), LoadContext("a.yaml", "shop", DictFiles({}), {}))

    async def story(manager):
        await manager.submit(
            RaiseLevel(level=FEATURE_LEVEL), UpdateNode(id=NODE, labels=((ENTRY_LABEL, entry),), principal=SYSTEM)
        )
        plan = await manager.plan(stack.spec)
        assert not plan.refused
        assert any("omit: {ports: [8000]}" in warning.hint for warning in plan.warnings) == clashes

    play(story)
