"""Each status that a node can report shows that the program has run, that it may have, or that it hasn't."""

import pytest

from stackd.engine.slots.started_tasks import has_run, may_have_run
from stackd.engine.state.model import Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Tables
from stackd.engine.state.task_state import TaskState

YES, MAYBE, NO = (True, True), (False, True), (False, False)


@pytest.mark.parametrize(
    ("desired", "state", "details", "expected"),
    [
        ("READY", "READY", {}, NO),
        ("RUNNING", "READY", {}, MAYBE),
        ("COMPLETE", "READY", {}, MAYBE),
        ("RUNNING", "PREPARING", {"lacks_image": True}, NO),
        ("RUNNING", "STARTING", {}, MAYBE),
        ("RUNNING", "STARTING", {"pid": 7}, YES),
        ("RUNNING", "RUNNING", {"running_at": 1}, YES),
        ("RUNNING", "REJECTED", {}, NO),
        ("RUNNING", "FAILED", {"never_ran": True, "exit_code": 127}, NO),
        ("RUNNING", "FAILED", {}, MAYBE),
        ("RUNNING", "FAILED", {"checked_since": 1, "is_interrupted": True}, YES),
        ("SHUTDOWN", "SHUTDOWN", {}, NO),
        ("SHUTDOWN", "SHUTDOWN", {"exit_code": 143}, YES),
        ("SHUTDOWN", "ORPHANED", {}, MAYBE),
    ],
)
def test_a_status_tells_whether_the_program_has_run_or_may_have(desired, state, details, expected):
    task = Task(id="t", service_id="s", slot=1, spec="", desired=TaskState[desired], created_at=0, node_id="n")
    status = TaskStatus(id="t", state=TaskState[state], at=1, **details)
    view = Tables()
    view.write("statuses", "t", status)
    assert (has_run(status), may_have_run(view, task)) == expected
