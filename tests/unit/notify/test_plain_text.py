"""Text in notifications must not mention anyone or hide a link's target."""

from __future__ import annotations

import pytest

from stackd.notify.commit_status import CommitStatus, Forge, Outcome, build_status_request
from stackd.notify.message import Notification, document


@pytest.mark.parametrize("markup", ["<!channel>", "!here>", "@everyone", "[a](https://b.test)", "<b>", "&#64;all", "\x1b[2J"])
def test_chat_markup_is_disabled_in_notification_text_and_commit_statuses_but_kept_in_json_data(markup: str) -> None:
    one = Notification(event="problem", subject="a", what=markup, why=markup, plan=(markup,), next=markup)
    sent = document("main", [one, one])
    assert markup not in sent["text"]
    assert sent["news"][0]["plan"] == (markup,)
    status = CommitStatus("abc", Outcome.FAILED, markup)
    assert markup not in build_status_request(Forge.GITEA, "https://a.test/b/c", "t", "main", status).body["description"]
