"""Safety rules of a task's next action, checked for every combination of its inputs."""

from itertools import product

from stackd.agent.tasks.next_action import LocalOrders, Operation, Presence, Surroundings, next_action
from stackd.engine.state.task_state import TaskState, is_terminal

STATES = [state for state in TaskState if TaskState.ASSIGNED <= state <= TaskState.FAILED]
DESIRED = (TaskState.READY, TaskState.RUNNING, TaskState.COMPLETE, TaskState.SHUTDOWN, TaskState.REMOVE)
ORDERS = [LocalOrders(*flags) for flags in product((False, True), repeat=5)]
NODES = [Surroundings(*answers) for answers in product((str, lambda: "yes"), repeat=5)]


def cases_of(operation):
    cases = [one for one in product(STATES, DESIRED, Presence, ORDERS, NODES) if next_action(*one) is operation]
    assert cases
    return cases


def test_task_starts_only_when_nothing_on_the_node_forbids_it():
    for state, desired, presence, orders, node in cases_of(Operation.START):
        assert desired <= TaskState.COMPLETE
        assert presence not in (Presence.UNKNOWN, Presence.LOST)
        assert not any((orders.is_fenced, orders.is_fenced_off, orders.is_host_stopping, node.has_lost_network()))
        if state is not TaskState.STARTING:  # a start that has begun continues
            assert desired >= TaskState.RUNNING
            assert not node.is_slot_busy()
            assert not node.is_volume_locked()


def test_task_is_forgotten_only_after_it_has_ended_and_left_the_host():
    for state, desired, presence, orders, _node in cases_of(Operation.FORGET):
        if desired is TaskState.REMOVE or not orders.is_discarded:  # discarding always sets REMOVE
            assert is_terminal(state)
            assert presence is Presence.REMOVED
