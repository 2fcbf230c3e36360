"""An older leader would ignore a newer key, so the command line refuses to send it one."""

from types import SimpleNamespace

import pytest

from stackd.api.control.service import PlanRequest
from stackd.base.errors import Refused
from stackd.base.levels import OLDEST_LEVEL
from stackd.cli.apply.planning import request_plan
from tests.support.builders.spec import load
from tests.support.fakes.control_service import a_plan


def plan_with(keys, level):
    cluster = SimpleNamespace(call=lambda method, request: a_plan(known_level=level))
    stack = load(f"name: shop\nservices: {{db: {{image: postgres, {keys}}}}}").spec
    return request_plan(cluster, PlanRequest(stacks=(stack,), files=("stack.yaml",)))


def test_key_that_the_leader_would_ignore_is_refused():
    with pytest.raises(Refused, match="cannot deploy db: the manager runs an older stackd"):
        plan_with("x-stackd: {volumes: {disposable: [/cache]}}", 10)


def test_notes_that_the_previous_release_lacks_are_no_obstacle():
    assert plan_with("restart: always", OLDEST_LEVEL).known_level == OLDEST_LEVEL
