"""A plan shows every difference between the files and what the node's tasks run, also if the change can't run."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from typing import NamedTuple

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from stackd.api.control.service import PLAN, PlanRequest
from stackd.cli.render.plan import plan_markdown, plan_text
from stackd.engine.state.task_state import TaskState
from stackd.redaction.plan_entries import as_written
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource

pytestmark = pytest.mark.slow

OBSTACLES = {
    "": {},
    "constraint": {"placement": {"constraints": ["node.labels.disk == ssd"]}},
    "reservation": {"resources": {"reservations": {"cpus": "900"}}},
}
POLICIES = ("none", "default", "revert", "rollback")


class Program(NamedTuple):
    image: str = "app:1"
    variable: str = "one"
    obstacle: str = ""


PROGRAMS = st.builds(
    Program, st.sampled_from(["app:1", "app:2"]), st.sampled_from(["one", "two"]), st.sampled_from(["", *OBSTACLES])
)
STACKS = st.fixed_dictionaries({"web": PROGRAMS}, optional={"worker": PROGRAMS, "mail": st.just(Program())})


def files_of(programs, policy):
    services = {}
    for name, program in programs.items():
        update = {} if policy == "default" else {"failure_action": "rollback" if policy == "rollback" else "pause"}
        services[name] = {
            "image": program.image,
            "environment": {"V": program.variable},
            "deploy": {"update_config": update} | OBSTACLES[program.obstacle],
            "x-stackd": {"update": {"progress_deadline": "20s"}},
        }
    rules = {"on_failure": "revert"} if policy == "revert" else {}
    return {"shop.yaml": json.dumps({"services": services}), ".stackd.yaml": json.dumps(rules)}


def running_programs(view):
    """Return what the node was told to run and has started, by service."""
    found = defaultdict(set)
    for task in view.tasks.values():
        if view.status_of(task.id).state is TaskState.RUNNING:
            container = view.specs[task.spec].spec.container
            found[view.services[task.service_id].name].add(
                (container.image, dict(one.split("=") for one in container.env)["V"])
            )
    return found


def check_plan(plan, programs, running, known):
    """Compare a plan, whose changes have the keys of the files, with the files. `known` are the names of existing services."""
    wanted = {f"shop_{name}": program for name, program in programs.items()}
    services = {service.name: service for service in plan.services}
    lines = []
    for name in wanted.keys() - known:
        assert services[name].action == "create" or services[name].differs
        lines.append(name)
    for name, versions in running.items():
        if name not in wanted:
            assert services[name].action == "remove" or services[name].differs
            lines.append(name)
            continue
        entries = {(one.field, one.before, one.after) for one in services[name].entries}
        for image, variable in versions:
            for entry in ("image", image, wanted[name].image), ("environment.V", variable, wanted[name].variable):
                if entry[1] != entry[2]:
                    assert entry in entries
                    lines += [name, f"{entry[1]} -> {entry[2]}"]
        assert {after for field, _, after in entries if field == "image"} <= {wanted[name].image}
    assert plan.changes or not lines
    for text in (plan_text(plan), plan_markdown(plan)):
        assert [line for line in lines if line not in text] == []
        assert not (lines and "No changes" in text)


@settings(max_examples=20, deadline=None)
@given(st.sampled_from(POLICIES), st.booleans(), st.lists(STACKS, min_size=2, max_size=3))
@example("default", False, [{"web": Program(variable="two", obstacle="constraint")}] * 2)
@example("revert", True, [{"web": Program("app:2"), "mail": Program(obstacle="reservation")}] * 2)
@example("rollback", True, [{"web": Program("app:2", obstacle="reservation")}])
@example("none", False, [{"web": Program("app:2", obstacle="constraint")}] * 2 + [{"web": Program("app:2")}])
def test_a_plan_shows_every_difference_between_the_files_and_the_tasks(policy, from_git, stacks) -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()

        async def applied_plans():
            specs = tuple(one.spec for one in (await source.snapshot()).stacks)
            for is_brief in (False, True):
                plan = await manager.calls.call(PLAN, PlanRequest(stacks=specs, files=("shop.yaml",), brief=is_brief), ANN)
                yield replace(plan, services=tuple(map(as_written, plan.services)))

        for programs in ({"web": Program(), "worker": Program()}, *stacks):
            source.commit(files_of(programs, policy))
            known = {row.name for row in manager.view.services.values() if not row.removing}
            plans = [await source.plan()] if from_git else [plan async for plan in applied_plans()]
            for plan in plans:
                check_plan(plan, programs, running_programs(manager.view), known)
            if from_git:
                await source.sync()
            else:
                await manager.apply(*(one.spec for one in (await source.snapshot()).stacks))
            await asyncio.sleep(120)

    play(story)
