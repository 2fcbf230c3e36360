"""Tests of the summary in a limited user's status."""

import pytest

from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.auth.scope_filter import filter_response
from tests.support.builders.engine import ToyCluster
from tests.support.fakes.control_service import a_problem, a_stack, a_status


@pytest.mark.parametrize(("stack", "health"), [("shop", "degraded"), ("other", "healthy")])
def test_only_problems_of_the_users_own_stacks_degrade_its_status(stack, health):
    status = a_status(stacks=(a_stack(health="healthy"),), sources=(), problems=(a_problem(stack=stack),))
    assert filter_response(LimitedAccess(ToyCluster().view, StackLimit(stacks=("shop",))), status).health == health
