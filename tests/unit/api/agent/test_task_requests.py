"""What can be asked of a task, and what is told of it."""

from __future__ import annotations

import pytest

from stackd.api.agent.task_request import TaskRequest, read_request
from stackd.base.errors import Refused


def test_a_request_comes_as_it_was_sent() -> None:
    sent = TaskRequest("GET", "archive", {"path": "/a b?c=d&e"})
    assert read_request(sent.text) == sent
    assert sent.deed == "/a b?c=d&e is copied out of it"


@pytest.mark.parametrize("text", ["GET json", "POST stop", "DELETE archive", "GET ../../images/json", "GET", ""])
def test_nothing_else_can_be_asked(text: str) -> None:
    with pytest.raises(Refused, match="can't be asked"):
        read_request(text)


def test_parameters_say_yes_in_many_words() -> None:
    request = TaskRequest("GET", "stats", {"a": "1", "b": "False", "c": ""})
    assert [request.says(name) for name in "abcd"] == [True, False, False, False]
    assert request.says("d", usual=True)
