"""Compares stackd's Docker API with that of a real Swarm manager."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import stackd
from tests.integration.docker_api.differential import scenarios
from tests.integration.docker_api.differential.exceptions import EXCEPTIONS, is_explained
from tests.integration.docker_api.differential.transcript import Transcript, mismatches

pytestmark = pytest.mark.needs("docker", "net")

COMPACT = ("service_updates", "service_endpoints", "service_refusals", "files", "networks", "nodes", "events", "containers")
LONG = ("service_fields", "filters", "swarm", "root_rotation", "tasks")
SCENARIOS = [
    *(pytest.param(getattr(scenarios, name), id=name) for name in COMPACT),
    *(pytest.param(getattr(scenarios, name), id=name, marks=pytest.mark.long) for name in LONG),
    pytest.param(partial(scenarios.service_updates, rounds=150), id="service_updates_many", marks=pytest.mark.long),
]


def record(scenario, api):
    transcript = Transcript(api)
    try:
        scenario(transcript)
    finally:
        scenarios.clear(transcript)
    return transcript


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_stackd_answers_as_swarm_does(servers, scenario, request):
    with ThreadPoolExecutor() as pool:
        swarm, ours = pool.map(partial(record, scenario), servers)
    found = (f"{request.node.callspec.id}: {mismatch}" for mismatch in mismatches(swarm, ours))
    unexplained = [mismatch for mismatch in found if not is_explained(mismatch)]
    assert not unexplained, "\n".join(unexplained)


def test_each_exception_is_a_row_of_the_manual():
    manual = (
        (Path(stackd.__file__).parents[1] / "docs/guides/docker-api.md").read_text().partition("## Differences from Swarm")[2]
    )
    assert [name for name in EXCEPTIONS if f"\n| {name} |" not in manual] == []
