"""Compares stackd's Docker API with that of a real Swarm manager."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import stackd
from tests.integration.docker_api.differential import coverage, scenarios, system_scenarios
from tests.integration.docker_api.differential.exceptions import EXCEPTIONS, is_explained
from tests.integration.docker_api.differential.transcript import Transcript, mismatches

needs_servers = pytest.mark.needs("docker", "net")

COMPACT = (
    scenarios.service_updates,
    scenarios.service_endpoints,
    scenarios.service_refusals,
    scenarios.files,
    scenarios.networks,
    scenarios.nodes,
    scenarios.events,
    scenarios.containers,
    system_scenarios.protocol,
)
LONG = (
    scenarios.service_fields,
    scenarios.filters,
    scenarios.swarm,
    scenarios.root_rotation,
    scenarios.tasks,
    system_scenarios.ingress_network,
    system_scenarios.task_containers,
    system_scenarios.failed_updates,
)
SCENARIOS = [
    *(pytest.param(scenario, id=scenario.__name__) for scenario in COMPACT),
    *(pytest.param(scenario, id=scenario.__name__, marks=pytest.mark.long) for scenario in LONG),
    pytest.param(partial(scenarios.service_updates, rounds=150), id="service_updates_many", marks=pytest.mark.long),
]


def compare(name, record, sides):
    """Record a scenario on Swarm and on stackd, and check the answers and the list of covered requests."""
    with ThreadPoolExecutor() as pool:
        swarm, ours = pool.map(record, sides)
    if os.environ.get("REWRITE"):
        coverage.record_covered(name, ours.requests)
    unexplained = [text for mismatch in mismatches(swarm, ours) if not is_explained(text := f"{name}: {mismatch}")]
    assert not unexplained, "\n".join(unexplained)
    assert ours.requests == coverage.covered().get(name), "run the scenario with REWRITE=1 to update covered.txt"


@needs_servers
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_stackd_answers_as_swarm_does(servers, scenario, request):
    def record(api):
        transcript = Transcript(api)
        try:
            scenario(transcript)
        finally:
            scenarios.clear(transcript)
        return transcript

    compare(request.node.callspec.id, record, servers)


@needs_servers
@pytest.mark.long
def test_nodes_form_and_leave_a_cluster_as_in_swarm(idle_pairs):
    def record(pair):
        transcript = Transcript(pair[0])
        system_scenarios.membership(transcript, *pair[1:])
        return transcript

    compare("membership", record, idle_pairs)


def test_every_served_route_and_filter_has_a_scenario():
    assert {"POST /services/*/update", "ANY /swarm/init", "GET /tasks?node", "GET /events?scope"} <= coverage.served()
    assert set(coverage.covered()) == {"membership", *(scenario.id for scenario in SCENARIOS)}
    assert coverage.uncovered() == []


def test_each_exception_is_a_row_of_the_manual():
    manual = (
        (Path(stackd.__file__).parents[1] / "docs/specification/docker.md")
        .read_text()
        .partition("## Differences from Swarm")[2]
    )
    assert [name for name in EXCEPTIONS if f"\n| {name} |" not in manual] == []
