"""Tests of the takeover plan that `--in-place` prints."""

from __future__ import annotations

from stackd.api.node import ContainerView
from stackd.cli.commands.takeover.from_compose import in_place_lines, replaced_names
from tests.support.fakes.cli_runner import NOW


def a_container(
    fate: str, service: str = "shop_web", slot: int = 1, differences: tuple[str, ...] = (), node: str = ""
) -> ContainerView:
    return ContainerView(
        service=service,
        slot=slot,
        container_id="1" * 64,
        name=f"{service}-there",
        started_at="2026-04-19T12:00:00.123456789Z",
        fate=fate,
        differences=differences,
        node=node,
    )


def test_takeover_preview_says_what_will_happen_to_each_existing_container() -> None:
    containers = [
        a_container("adopted"),
        a_container("replaced", "shop_db", differences=("privileged", "user")),
        a_container("replaced", "shop_agent", 0, node="w1"),
        a_container("followed", "shop_api", node="w2"),
        a_container("left", slot=0),
    ]
    assert list(in_place_lines(containers, NOW)) == [
        "= shop_web.1  takes over shop_web-there, running for 12 days; no restart",
        "! shop_db.1   replaces shop_db-there, which is stopped first: privileged, user differ",
        "! shop_agent  replaces shop_agent-there on w1, which is stopped first: two tasks can't share data or ports",
        "= shop_api.1  starts alongside shop_api-there on w2 and takes over its traffic; no requests are lost",
        "? shop_web    no task needs shop_web-there: it keeps running, unmanaged by stackd",
    ]
    assert replaced_names(containers) == ["shop_db-there", "shop_agent-there"]
