"""The result of a global service's release while one of its nodes is silent."""

from tests.explore.search import parse_scenario, simulation

WARNING = "may still run an earlier version of app_web"


def release(scenario):
    """Return the last command of a scenario that keeps the guarantees, and its output after the service has converged."""
    shape, steps = parse_scenario(scenario)
    with simulation(shape, seed=1) as (run, advance):
        advance(run.play(steps))
        assert run.violations == {}
        command = run.commands[-1]
        return command, command.output.partition("running  converged")[2]


def test_success_waits_for_a_node_that_is_cut_off_briefly():
    command, ending = release("global partition +good")
    assert command.exit_code == 0
    assert WARNING in command.output
    assert WARNING not in ending


def test_success_without_a_node_that_stays_down_has_a_warning():
    command, ending = release("global lose-node +good")
    assert command.exit_code == 0
    assert WARNING in ending, command.output
