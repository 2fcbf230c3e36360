"""Tests of the default size limit of container logs."""

from __future__ import annotations

import pytest

from stackd.agent.executor.docker.log_limits import DEFAULT_LIMITS, with_log_limits


def log(driver: str, options: dict[str, str] | None = None) -> dict[str, object]:
    return {"Type": driver, "Config": options or {}}


@pytest.mark.parametrize(
    ("service", "engine", "options"),
    [
        (None, log("json-file"), DEFAULT_LIMITS),
        (log("json-file"), log("journald"), DEFAULT_LIMITS),
        (log("json-file"), log("local", {"max-size": "1g"}), DEFAULT_LIMITS),
        (log("", {"max-file": "9"}), log("json-file", {"labels": "a"}), {"max-size": "10m", "max-file": "9", "labels": "a"}),
        (None, log("json-file", {"max-size": "1g"}), None),
        (None, log("journald"), None),
        (log("", {"max-size": "1k"}), log("json-file"), None),
        (log("syslog"), log("json-file"), None),
    ],
)
def test_container_log_size_is_limited_unless_the_service_or_docker_engine_configures_logging(service, engine, options) -> None:
    body = {"HostConfig": {"LogConfig": service} if service else {}}
    assert with_log_limits(body, engine) == (
        body if options is None else {"HostConfig": {"LogConfig": log("json-file", options)}}
    )
