"""What is posted about a stack leaves out the values that its tasks were given."""

from stackd.redaction.running_values import HIDDEN, mask_of_stacks
from tests.support.builders.manager import DispatcherHarness, a_secret, a_service, a_spec, a_spec_row, a_task, unseal


def test_content_of_a_tasks_secret_is_hidden():
    password = b"hunter2-xyzzy\n"
    spec = a_spec(files=[password])
    view = DispatcherHarness(a_service(), a_spec_row(spec), a_task(spec=spec), a_secret(password)).store.view
    mask = mask_of_stacks(view, ["shop"], unseal)
    assert mask("shop_web cannot log in with hunter2-xyzzy") == f"shop_web cannot log in with {HIDDEN}"
