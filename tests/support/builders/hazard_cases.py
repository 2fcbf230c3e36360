"""Builds small stacks, and tells for which hazards a cluster stops them."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import pairs
from stackd.engine.admit.inputs import IngressChanges, RaiseLevel, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.values import SYSTEM, Acme
from stackd.manager.views.hazards.reports import hazard_problems
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.spec import load

PUBLIC = "203.0.113.7"
HOST = "admin.example.org"
DATABASE = {"image": "postgres:16", "ports": ["5432:5432"]}
ACME = UpdateCluster(acme=Acme(email="ops@example.org"), principal=SYSTEM)
PROXY = UpdateCluster(ingress=IngressChanges(trust=("10.0.0.0/8",)), principal=SYSTEM)


def stack(service, name="shop", **top):
    return json.dumps({"name": name, "services": {"web": {"image": "web:1", **service}}, **top})


def traefik(lines, host=HOST):
    """Return a service with the router `a`, and further labels without their `traefik.http.`."""
    labels = f"routers.a.rule=Host(`{host}`) services.a.loadbalancer.server.port=80 {lines}".split()
    return {"labels": [f"traefik.http.{label}" for label in labels]}


def route(*routes):
    return {"x-stackd": {"route": [{"host": HOST, "port": 80, **keys} for keys in routes]}}


async def set_up(manager, address=PUBLIC, entry="on"):
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL), replace(manager.registration(), address=address))
    await manager.submit(UpdateNode(id=NODE, labels=pairs({ENTRY_LABEL: entry}), principal=SYSTEM))


async def stops_of(manager, text):
    """Return the codes for which a stack is stopped. If there are none, it is deployed, and has no hazard in `status`."""
    spec = load(text).spec
    plan = await manager.plan(spec)
    if plan.refused:
        with pytest.raises(StackdError) as refusal:
            await manager.apply(spec)
        assert refusal.value.message == plan.refused
        return [violation.code for violation in plan.violations] or [plan.refused]
    await manager.apply(spec)
    assert not list(hazard_problems(manager.view))
    return []


def stops_on_new_cluster(text, *inputs, **cluster):
    async def story(manager):
        await set_up(manager, **cluster)
        await manager.submit(*inputs)
        return await stops_of(manager, text)

    return play(story)
