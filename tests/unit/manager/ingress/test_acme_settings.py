"""Tests that ACME settings are validated before they are stored."""

from __future__ import annotations

import pytest

from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.base.errors import Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from tests.support.builders.live_manager import ANN, play


@pytest.mark.parametrize(
    "options",
    [
        {"acme_roots": b"no certificate\n"},
        {"acme_roots": b"0\x82\x03\xff"},
        {"acme_roots": "caf\xe9".encode()},
        {"acme_directory": "https://[ca.test/directory"},
        {"acme_directory": "https://ca.test:99999/directory"},
        {"acme_directory": "https:///directory"},
    ],
)
def test_acme_roots_or_directory_that_no_order_could_use_is_refused(options) -> None:
    async def story(manager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        with pytest.raises(Refused) as refused:
            await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(acme_email="a@example.com", **options), ANN)
        assert (refused.value.code, manager.view.cluster.acme) == ("names.authority.bad", None)

    play(story)
