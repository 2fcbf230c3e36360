"""The names of services change no result and no exit code."""

from dataclasses import asdict

import pytest

from tests.explore.search import parse_scenario, simulation
from tests.explore.shapes import Shape

REVERSED = {"db": "zdb", "migrate": "ymigrate", "smoke": "xsmoke", "web": "web", "worker": "aworker"}


class Renamed(Shape):
    """A shape whose services sort in the opposite order."""

    def services(self, release, program):
        def renamed(by_name):
            return {REVERSED[name]: value for name, value in by_name.items()}

        services = renamed(super().services(release, program))
        return {name: one | {"depends_on": renamed(one.get("depends_on", {}))} for name, one in services.items()}


async def results_of(run, steps):
    await run.play(steps)
    return [one.result for one in await run.history()], [one.exit_code for one in run.commands]


@pytest.mark.parametrize(
    "scenario",
    [
        "pipeline crash good",
        "pipeline wrong +bad-service",
        "pipeline bad-service +sick",
        "auto-rollback bad-service +crash",
        "auto-rollback crash +bad-service",
        "stop-first bad-service unplaceable",
    ],
)
def test_renaming_services_changes_no_result(scenario):
    shape, steps = parse_scenario(scenario)
    found = []
    for variant in (shape, Renamed(**asdict(shape))):
        with simulation(variant, seed=1) as (run, advance):
            found.append(advance(results_of(run, steps)))
    assert found[0] == found[1]
    assert set(found[0][0]) & {"failed", "rolled_back"}
