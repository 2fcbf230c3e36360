"""The plan of each commit in a random history equals what its deployment then does."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from stackd.base.errors import StackdError
from stackd.engine.state.sources.reasons import waiting_removals
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app

pytestmark = pytest.mark.slow

STACK_FILES = st.builds(
    lambda image, replicas, more: app(
        image, f"deploy: {{replicas: {min(replicas, 1) if 'ports' in more else replicas}}}, {more}"
    ),
    st.sampled_from(["app:1", "app:2"]),
    st.integers(0, 2),
    st.sampled_from(["", "", "environment: {A: b}", "volumes: ['./conf:/conf:ro']", "ports: ['80:80']", "prots: []"]),
)
COMMITS = st.fixed_dictionaries(
    {},
    optional={
        **{f"{name}.yaml": st.one_of(STACK_FILES, STACK_FILES, st.none()) for name in "abc"},
        "conf": st.sampled_from(["one", "two"]),
        ".stackd.yaml": st.sampled_from([None, "on_error: skip-stack", "prune: manual"]),
    },
)


def services_of(view):
    return {row.name: (row.spec, row.settings) for row in view.services.values() if not row.removing}


async def outcome(call):
    try:
        return await call, ""
    except StackdError as error:
        return None, error.code


@settings(max_examples=15, deadline=None)
@given(st.lists(COMMITS, min_size=3, max_size=6))
def test_the_plan_of_a_commit_equals_its_deployment(commits) -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.commit({"conf": "one", "a.yaml": app(), "b.yaml": app()})
        for commit in ({}, *commits):
            source.commit(commit)
            before, tasks = services_of(manager.view), set(manager.view.tasks)
            plan, plan_error = await outcome(source.plan())
            _, sync_error = await outcome(source.sync())
            await manager.settle()
            after = services_of(manager.view)
            if plan is None:
                assert (sync_error, after) == (plan_error, before)
                continue
            assert bool(sync_error) == bool(plan.refused or plan.skipped)
            planned = {one.name: one.action.replace("scale", "update") for one in plan.services if one.action != "unchanged"}
            assert planned == {
                name: "create" if name not in before else "remove" if name not in after else "update"
                for name in before.keys() | after.keys()
                if before.get(name) != after.get(name)
            }
            assert sum(one.created for one in plan.services) == len(set(manager.view.tasks) - tasks)
            if not plan.refused:
                assert plan.held_prune == waiting_removals(manager.view.source_statuses["main"])

    play(story)
