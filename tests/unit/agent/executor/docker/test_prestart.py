"""The conditions under which a container may be prestarted."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.agent.executor.docker.prestart import image_has_health_check, may_prestart, may_wait_briefly
from stackd.base.time import MINUTE, SECOND
from stackd.spec.stack import Healthcheck, Mount, MountType, NetworkAttachment, Port
from tests.support.builders.docker import a_context

WEB = Port(target=80, published=8080)


@pytest.mark.parametrize(
    ("container", "task", "expected"),
    [
        ({}, {}, True),
        ({"healthcheck": Healthcheck(test=("NONE",))}, {}, True),
        ({"healthcheck": Healthcheck(test=("CMD", "true"))}, {}, False),
        ({"mounts": (Mount(type=MountType.VOLUME, source="data", target="/data"),)}, {}, True),
        ({"mounts": (Mount(type=MountType.VOLUME, source="data", target="/data", driver="disks"),)}, {}, False),
        ({"mounts": (Mount(type=MountType.BIND, source="/srv", target="/data"),)}, {}, False),
        ({"runtime": "other"}, {}, False),
        ({}, {"networks": (NetworkAttachment(network="bridge"),)}, True),
        ({}, {"networks": (NetworkAttachment(network="lan"),)}, False),
        ({}, {"ports": (WEB,)}, True),
        ({}, {"ports": (WEB, Port(target=81, published=8081))}, False),
    ],
)
def test_container_is_started_before_its_predecessor_stops_only_if_that_has_no_outside_effects(
    container: dict[str, Any], task: dict[str, Any], expected: bool
) -> None:
    assert may_prestart(a_context(task=task, **container).spec, (WEB,)) is expected


def test_image_health_check_is_detected_so_that_its_container_is_not_started_early() -> None:
    assert image_has_health_check({"Healthcheck": {"Test": ["CMD", "true"]}})
    assert not image_has_health_check({"Healthcheck": {"Test": ["NONE"]}})
    assert not image_has_health_check({"Healthcheck": None})
    assert not image_has_health_check({})


@pytest.mark.parametrize(
    ("times", "expected"),
    [
        ({}, True),
        ({"interval_ns": 10 * SECOND}, True),
        ({"interval_ns": SECOND, "start_period_ns": MINUTE}, True),
        ({"interval_ns": SECOND}, False),
        ({"interval_ns": 10 * SECOND, "retries": 1}, False),
    ],
)
def test_container_waits_for_its_turn_only_if_its_health_check_can_spare_the_time(
    times: dict[str, int], expected: bool
) -> None:
    assert may_wait_briefly(Healthcheck(test=("CMD", "true"), **times)) is expected
