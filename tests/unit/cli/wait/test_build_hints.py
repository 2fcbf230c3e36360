"""The hint about a missing image suggests nothing that the source refuses."""

from datetime import UTC, datetime

import pytest

from stackd.api.views.sources import WaitView
from stackd.base.errors import Refused
from stackd.cli.wait.builds import check_built
from tests.support.fakes.control_service import a_source


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        ({}, "stackd sync pr-7 --build --wait"),
        ({"preview_of": "main"}, "stackd source update main --auto-builder"),
        ({"preview_of": "main", "builder": "node1"}, "stackd why pr-7"),
    ],
)
def test_only_an_ordinary_source_is_told_to_build_in_a_checkout(fields, command):
    wait = WaitView(
        stack="shop", reason="build", build="1234", message="web", since=datetime(2026, 1, 1, tzinfo=UTC), until=None
    )
    with pytest.raises(Refused) as refusal:
        check_built(a_source(name="pr-7", **fields), [wait])
    assert f"`{command}`" in refusal.value.hint
