"""What users see of a release that doesn't listen where its route leads, and how they get out of it."""

import json
from dataclasses import replace

import pytest

from tests.explore.operations import NO_TIMEOUT, deploy_files
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, STACK, Build


def with_route_to(run, build, port):
    files = run.shape.files(run.release._replace(build=build), run.world.program)
    stack = json.loads(files[f"{STACK}/stack.yaml"])
    stack["services"]["web"]["x-stackd"]["route"]["port"] = port
    return files | {f"{STACK}/stack.yaml": json.dumps(stack)}


@pytest.mark.parametrize("seconds", [9, 40], ids=["before the deadline", "after it"])
def test_a_wrong_port_is_shown_within_seconds_and_a_corrected_route_ends_the_wait(seconds):
    with simulation(replace(SHAPES["usual"], is_applied=True), seed=1, checks=()) as (run, advance):
        moved = Build(1, port=3000)
        wrong = advance(deploy_files(run, with_route_to(run, moved, 8000), *NO_TIMEOUT))
        advance(run.wait(seconds))
        assert not run.world.backends()

        corrected = advance(deploy_files(run, with_route_to(run, moved, 3000), *NO_TIMEOUT))
        advance(run.wait(15))
        assert "it listens on 0.0.0.0:3000, but not on 0.0.0.0:8000" in wrong.output
        assert corrected.exit_code == 0
        assert [(one.build, port) for one, port in run.world.backends().values()] == [(moved, 3000)]
