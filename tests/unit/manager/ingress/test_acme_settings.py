"""Tests that ACME settings are validated before they are stored."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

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


def test_new_email_address_keeps_the_acme_account_and_the_other_settings() -> None:
    directory = "https://localhost:1/directory"

    async def story(manager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.calls.call(
            UPDATE_CLUSTER, ClusterRequest(acme_email="a@example.com", acme_directory=directory, acme_challenge="http-01"), ANN
        )
        before = manager.view.cluster.acme
        await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(acme_email="b@example.com", acme_directory=directory), ANN)
        assert manager.view.cluster.acme == replace(before, email="b@example.com")

    play(story)
