"""Tests of task request parsing and audit texts."""

from __future__ import annotations

import pytest

from stackd.api.agent.task_request import TaskRequest, read_request
from stackd.base.errors import Refused


def test_container_api_request_to_a_task_round_trips_with_special_characters() -> None:
    sent = TaskRequest("GET", "archive", {"path": "/a b?c=d&e"})
    assert read_request(sent.text) == sent
    assert sent.audit_text == "copying /a b?c=d&e from the task"


@pytest.mark.parametrize("text", ["GET json", "POST stop", "DELETE archive", "GET ../../images/json", "GET", ""])
def test_parser_rejects_container_api_requests_that_tasks_do_not_support(text: str) -> None:
    with pytest.raises(Refused, match="do not support the request"):
        read_request(text)


def test_task_request_parses_boolean_parameters_like_docker() -> None:
    request = TaskRequest("GET", "stats", {"a": "1", "b": "False", "c": ""})
    assert [request.says(name) for name in "abcd"] == [True, False, False, False]
    assert request.says("d", usual=True)
