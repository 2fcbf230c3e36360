"""A reason to stop first that is added to `replacement_order` alone reaches the update, the plan and the warning."""

import ast
import asyncio
import inspect
import json

import pytest

from stackd.engine.slots.replacement_order import replacement_order
from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

NEW_REASON = """
if spec.container.user == "alone":
    return ReplacementOrder(UpdateOrder.STOP_FIRST, "its user can log in only once")
"""


def add_reason(monkeypatch):
    """Edit the function as a contributor would, without touching its callers."""
    module = ast.parse(inspect.getsource(replacement_order))
    module.body[0].body[-1:-1] = ast.parse(NEW_REASON).body
    edited = {}
    exec(ast.unparse(module), replacement_order.__globals__, edited)
    monkeypatch.setattr(replacement_order, "__code__", edited["replacement_order"].__code__)


def stack(image):
    service = {
        "image": image,
        "user": "alone",
        "ports": ["8080:80"],
        "volumes": ["/srv/app.db:/app.db"],
        "deploy": {"update_config": {"order": "start-first"}},
    }
    return json.dumps({"services": {"web": service}})


async def signs_of_overlap():
    async with ProgramCluster({"web": Program(ports=(80,))}, nodes=1).running() as cluster:
        assert (await cluster.run_on_file("apply", stack("web:1"))).exit_code == 0
        await asyncio.sleep(10)
        problems = await cluster.problems()
        plan = json.loads((await cluster.run_on_file("plan", stack("web:2"), "-o", "json")).output)
        running_at_start = []
        cluster.simulated.nodes[0].host.watchers.append(lambda *_: running_at_start.append(len(cluster.processes())))
        assert (await cluster.run_on_file("apply", stack("web:2"))).exit_code == 0
    (planned,) = plan["services"]
    return {
        "the update": max(running_at_start) == 2,
        "the plan's forecast": planned["lowest_running"] == 1,
        "the plan's warning": any("start-first successor" in warning["message"] for warning in plan["warnings"]),
        "the warning in status": any("start-first successor" in problem["what"] for problem in problems),
    }


@pytest.mark.parametrize("has_reason", [False, True])
def test_a_new_reason_changes_the_update_the_plan_and_the_warning(has_reason, monkeypatch):
    if has_reason:
        add_reason(monkeypatch)
    signs = run(signs_of_overlap())
    assert signs == dict.fromkeys(signs, not has_reason)
