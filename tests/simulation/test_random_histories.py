"""Random simulation runs, which must converge once the faults end, and scripted scenarios for rare corner cases.

Each seed is one run, and a failure names its seed. To reproduce it, use `pytest -k 'seed-17'`, or, with the log, `python -m
tests.support.simulator --seed 17 --count 1`.
"""

from __future__ import annotations

import pytest

from tests.support.simulator.coverage import format_table, missing_events
from tests.support.simulator.history import CHANGES, FAULTS, RunResult
from tests.support.simulator.scenarios import SCENARIOS
from tests.support.simulator.soak import load_required_coverage, run_all, total_coverage

REGRESSION_SEEDS = (
    *(110, 249, 379, 458, 773, 1347, 2016, 2209, 2521, 2663, 3019, 3573, 3586, 3812),
    *(21546, 21975, 24083, 29213, 30208, 50039, 50154, 70254, 71137, 80885, 710487, 710559, 710609),
    *(900673, 900700, 901453, 901531, 903230, 903632, 20261337, 20261707),
    *(31000112, 31000328, 31000331, 31000338, 31000390, 41000392, 41000634, 43000308, 44000135, 45000409),
    *(47001318, 47003050, 47007509, 59122928, 59123150, 59123458, 167044772, 167044922, 281226540, 281226559),
    *(912290270, 912290545, 912290899, 912290987),
)
"""Regression seeds: each once found a bug in the engine or in a checker."""

SEEDS = (*range(1, 21), *REGRESSION_SEEDS)
LONG_SEEDS = tuple(pytest.param(seed, marks=pytest.mark.long) for seed in range(21, 201) if seed not in SEEDS)
PROCESSES = 2

_WRITES_NO_FILES = "these tasks write no files; tests/unit/engine/volumes/test_written_files.py has those that do"
_ANSWERS_NO_REQUESTS = "these programs answer no requests; tests/unit/manager/ingress/test_answer_judge.py has those that do"

UNREACHABLE = {
    "branch: lifecycle._withdraw_misplaced: is_away_from_data(slots.draft, slots.service, task)": (
        "these tasks write no files; tests/unit/engine/volumes/test_container_affinity.py has those that do"
    ),
    "branch: lifecycle.advance_slot: not (slots.service.one_off is None or not slots.service.one_off.awaits_client)": (
        "no simulated client attaches to a one-off command"
    ),
    "branch: rollout.describe_failure: status.state is TaskState.RUNNING": "no simulated task runs on while it is unhealthy",
    "branch: rollout.failure_action_yields: yields_to_data and data.anonymous": (
        "these images have no volumes; tests/unit/engine/volumes/test_unless_data.py has those that do"
    ),
    "branch: rollout.failure_action_yields: yields_to_data and data_left_in_containers(view, service, previous)": (
        "these tasks write no files; tests/unit/engine/volumes/test_container_reverts.py has those that do"
    ),
    "branch: rollout.roll_back: previous is None": "the caller has already checked this",
    "branch: rollout_messages._describe_wait: rollout.failing_answers": _ANSWERS_NO_REQUESTS,
    "branch: turns._give_way_for_ports: any((task.id in leaving for task in replica.old))": (
        "these services exchange no ports; tests/unit/engine/update/test_port_exchange.py has those that do"
    ),
    "branch: turns._withdraw_overlapping: has_data and new.order is None": _WRITES_NO_FILES,
    "branch: turns.give: self._withdraw_overlapping(replicas)": _WRITES_NO_FILES,
    "branch: turns.give: not (not awaits_answers)": (
        "these programs answer no requests; tests/explore/test_ready.py has those that do"
    ),
    "branch: updater._advance: rollout.failing_answers": _ANSWERS_NO_REQUESTS,
    "branch: updater.update: last_rollout is not None and last_rollout.handovers": (
        "these programs have no sockets; tests/explore/test_port_guesses.py has those that do"
    ),
    "filter: schedule.outdated": "all simulated nodes run this release",
}
"""Coverage items that cannot occur in a simulated cluster, with the reason."""


@pytest.fixture(scope="module")
def played(request: pytest.FixtureRequest) -> list[RunResult]:
    """Run the scenarios and the selected seeds, and return their results."""
    chosen = [item.callspec.params["seed"] for item in request.session.items if _is_a_history(item)]  # type: ignore[attr-defined]
    if any(item.name == test_simulation_runs_cover_every_required_event_and_branch.__name__ for item in request.session.items):
        chosen += SEEDS  # also in a resumed run, which leaves out the seeds that have passed
    return list(run_all(dict.fromkeys(chosen), PROCESSES))


def _is_a_history(item: pytest.Item) -> bool:
    return item.path.name == "test_random_histories.py" and hasattr(item, "callspec") and "seed" in item.callspec.params


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", [*SEEDS, *LONG_SEEDS], ids=lambda seed: f"seed-{seed}")
def test_cluster_converges_after_every_random_simulation_run(seed: int, played: list[RunResult]) -> None:
    (outcome,) = [one for one in played if one.seed == seed and not one.corner]
    assert not outcome.error, outcome.error
    assert outcome.changes >= CHANGES
    assert outcome.faults >= FAULTS


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", SCENARIOS)
def test_every_scripted_scenario_reaches_its_intended_corner_case_and_converges(name: str, played: list[RunResult]) -> None:
    (outcome,) = [one for one in played if one.corner == name]
    assert not outcome.error, outcome.error


@pytest.mark.timeout(1800)
def test_simulation_runs_cover_every_required_event_and_branch(played: list[RunResult]) -> None:
    """A run that never drains a node proves nothing about draining."""
    counts, wanted = total_coverage(played), load_required_coverage()
    print("\n".join(format_table(counts, wanted)))
    assert missing_events(counts, wanted) == sorted(UNREACHABLE)
