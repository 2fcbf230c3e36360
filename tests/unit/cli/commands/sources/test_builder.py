"""An automatic builder is set only where the cluster can follow it."""

import pytest

from stackd.api.control.sources import PutSourceRequest
from stackd.cli.commands.sources.builder import with_first_builder
from tests.support.fakes.control_service import a_node


@pytest.mark.parametrize(("role", "is_automatic"), [("manager", True), ("worker", False)])
def test_launch_names_the_builder_if_it_cannot_be_automatic(role, is_automatic):
    request = with_first_builder(PutSourceRequest(name="shop"), a_node(hostname="east", role=role))
    assert (request.builder, request.auto_builder) == ("east", is_automatic)
