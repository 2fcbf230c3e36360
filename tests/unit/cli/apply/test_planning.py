"""A 1.6 leader can't tell a default from a written key, so the command line keeps it from replacing tasks for defaults."""

from types import SimpleNamespace

import pytest

from stackd.api.control.service import PlanRequest
from stackd.api.views.plans import ChangeView
from stackd.base.errors import Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.cli.apply.planning import request_plan
from tests.support.builders.spec import load
from tests.support.fakes.control_service import a_plan, a_service_plan

STACK = "name: shop\nservices: {db: {image: postgres, volumes: ['data:/data']}}\nvolumes: {data: {}}\n"

# A manager names each change by its stored field, not by its key in the file.
DEFAULTS = ("pin_image", "max_restart_delay_ns", "update_group", "max_crashes", "on_failure", "executor")


def plan_with(fields, level):
    changes = tuple(ChangeView(field=field, before="", after="") for field in fields)
    plan = a_plan(a_service_plan("shop_db", changes=changes), known_level=level)
    cluster = SimpleNamespace(call=lambda method, request: plan)
    return request_plan(cluster, PlanRequest(stacks=(load(STACK).spec,), files=("stack.yaml",)))


def test_previous_leader_may_not_replace_a_task_only_for_new_defaults():
    with pytest.raises(Refused, match=r"cannot deploy shop_db: .* only for new defaults"):
        plan_with(DEFAULTS, FEATURE_LEVEL - 1)


@pytest.mark.parametrize(
    ("fields", "level"),
    [
        ((*DEFAULTS, "container.image"), FEATURE_LEVEL - 1),
        (("max_crashes",), FEATURE_LEVEL - 1),
        (DEFAULTS, FEATURE_LEVEL),
    ],
    ids=["the user's own change", "a setting that changes in place", "a current leader"],
)
def test_other_changes_are_planned(fields, level):
    assert plan_with(fields, level).changes


@pytest.mark.parametrize(
    ("found", "consent"),
    [
        ({"replaced_volumes": ("shop_data",)}, {"abandoned_volumes": ("shop_data",)}),
        ({"foreign_stacks": ("shop",)}, {"adopt": True}),
    ],
)
def test_loss_of_which_the_previous_leader_only_warns_needs_its_option(found, consent):
    cluster = SimpleNamespace(call=lambda method, request: a_plan(known_level=FEATURE_LEVEL - 1, **found))
    with pytest.raises(Refused, match="this would"):
        request_plan(cluster, PlanRequest(stacks=(), files=()))
    request_plan(cluster, PlanRequest(stacks=(), files=(), **consent))
