"""Notifications reach a webhook in the documented format."""

import re
from contextlib import ExitStack

from tests.manual.machines import operator_of, web_stack
from tests.manual.pages import Page
from tests.support.servers.recording_http import recording_server

PAGE = Page("operations/monitoring.md")
REFERENCE = Page("specification/problems.md")


@PAGE.followed("Set up notifications")
def test_a_webhook_receives_the_test_message_and_a_problem_with_the_documented_fields(tmp_path):
    with operator_of(tmp_path) as user, ExitStack() as stack:
        chat = user.manager.host_of.call(lambda: stack.enter_context(recording_server()))
        user.follow(PAGE["Set up notifications"], words={"https://chat.example.org": chat.address})
        assert [one.body["news"][0]["event"] for one in chat.requests] == ["test"]

        user.image("web:1", "echo no such table; exit 1")
        user.type(f"stackd apply --detach -f {user.write('shop.yaml', web_stack())}")
        body = user.until(lambda: chat.requests[1].body, "the problem is sent")
        news = body["news"][0]
        assert (body["source"], news["event"], news["stack"]) == ("cluster", "problem", "shop")
        assert "no such table" in news["evidence"]
        assert "no such table" not in body["text"]
        section = REFERENCE.text.partition("## Webhook format")[2].partition("\n## ")[0]
        cells = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)
        assert {*body, *news} == set(re.findall(r"\w+", " ".join(cells)))
