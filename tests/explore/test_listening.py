"""What users see of a release that doesn't listen where its route leads, and how they get out of it."""

import json

import pytest

from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.redaction.plan_facts import rollout_notes
from tests.explore.operations import NO_TIMEOUT, deploy_files
from tests.explore.search import simulation
from tests.explore.shapes import SOURCE, STACK, Build, shape_named

STOPS_FIRST = "web.no-check.single.route"


def with_route_to(run, build, port):
    files = run.shape.files(run.release._replace(build=build), run.world.program)
    stack = json.loads(files[f"{STACK}/stack.yaml"])
    stack["services"]["web"]["x-stackd"]["route"]["port"] = port
    return files | {f"{STACK}/stack.yaml": json.dumps(stack)}


@pytest.mark.parametrize("seconds", [9, 40], ids=["before the deadline", "after it"])
def test_a_wrong_port_is_shown_within_seconds_and_a_corrected_route_ends_the_wait(seconds):
    with simulation(shape_named(f"{STOPS_FIRST}.apply"), seed=1, checks=()) as (run, advance):
        moved = Build(1, port=3000)
        wrong = advance(deploy_files(run, with_route_to(run, moved, 8000), *NO_TIMEOUT))
        advance(run.wait(seconds))
        assert not run.world.backends()

        corrected = advance(deploy_files(run, with_route_to(run, moved, 3000), *NO_TIMEOUT))
        advance(run.wait(15))
        assert "it listens on 0.0.0.0:3000, but not on 0.0.0.0:8000" in wrong.output
        assert corrected.exit_code == 0
        assert [(one.build, port) for one, port in run.world.backends().values()] == [(moved, 3000)]


READY = "once it listens on 0.0.0.0:8001; otherwise the release fails after 25 s"


def planned(run, advance):
    commit = run.world.push(run.shape.files(run.release._replace(build=Build(1, port=8001)), run.world.program))
    (service,) = advance(run.world.call(PLAN_SOURCE, PlanSourceRequest(source=SOURCE, commit=commit))).services
    return service


WAIT = "wait up to 30 s (250 for each route, 1000 in all); open connections get 1 s (drain_time) before the stop signal"
GO_ON = "go to ready tasks throughout; those in progress get 60 s"


@pytest.mark.parametrize(
    ("shape", "requests", "survives_crash"),
    [(STOPS_FIRST, WAIT, False), ("usual.volume", WAIT, False), ("usual", GO_ON, True), ("start-first", GO_ON, True)],
)
def test_a_plan_foretells_the_outcome_and_its_conditions(shape, requests, survives_crash):
    with simulation(shape_named(shape), seed=1) as (run, advance):
        service = planned(run, advance)
    assert (service.ready, not service.if_crashes) == (READY, survives_crash)
    assert f"requests   {requests}" in "\n".join(rollout_notes(service))
