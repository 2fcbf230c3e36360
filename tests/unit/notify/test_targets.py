"""Delivery of notifications to JSON webhooks and through Apprise. Errors must not reveal the target URL."""

from __future__ import annotations

import socket

import pytest

from stackd.base.errors import Retry, StackdError
from stackd.notify.message import Notification, body, document, title
from stackd.notify.targets import deliver
from tests.support.servers.recording_http import recording_server

pytestmark = pytest.mark.slow

FAILED = Notification(
    event="problem",
    subject="shop_web",
    stack="shop",
    what="shop_web.1 failed and is not restarted",
    why="task: non-zero exit (1)",
    evidence=("starting", "no such table: carts"),
    next="deploy a version that works",
    commit="8c0d2e1f9a7b5c3d",
)
RECOVERED = Notification(event="recovered", subject="blog_web", what="blog_web is well again")


def test_notification_text_includes_the_problem_cause_and_next_step() -> None:
    assert title("main", [FAILED]) == "[main] shop_web.1 failed and is not restarted"
    assert body([FAILED]).splitlines() == [
        "task: non-zero exit (1)",
        "Next: deploy a version that works",
        "Commit: 8c0d2e1f9a7b",
    ]
    assert title("main", [FAILED, RECOVERED]) == "[main] shop_web.1 failed and is not restarted, and 1 more"
    assert "blog_web is well again" in body([FAILED, RECOVERED])


def test_webhook_receives_the_notification_as_json() -> None:
    with recording_server() as listener:
        deliver(f"{listener.address}/hooks/x7", "main", (FAILED, RECOVERED))
    (request,) = listener.requests
    assert (request.path, request.headers["content-type"]) == ("/hooks/x7", "application/json")
    assert request.body == {**document("main", [FAILED, RECOVERED]), "news": request.body["news"]}
    assert [one["event"] for one in request.body["news"]] == ["problem", "recovered"]
    assert request.body["news"][0]["evidence"] == ["starting", "no such table: carts"]
    assert request.body["text"].startswith("[main] shop_web.1 failed")


@pytest.mark.parametrize(
    ("answer", "message", "retry"),
    [
        ((403, {}, b'{"message": "invalid token"}'), "127.0.0.1 returned HTTP 403: invalid token", Retry.NEVER),
        ((503, {}, b"<html>"), "127.0.0.1 returned HTTP 503", Retry.LATER),
        ((409, {}, b""), "127.0.0.1 returned HTTP 409", Retry.LATER),
        ((403, {"X-RateLimit-Remaining": "0"}, b""), "127.0.0.1 returned HTTP 403", Retry.LATER),
        ((429, {}, b"[]"), "127.0.0.1 returned HTTP 429", Retry.LATER),
    ],
)
def test_webhook_error_reports_the_status_and_reason_but_not_the_url(
    answer: tuple[int, dict[str, str], bytes], message: str, retry: Retry
) -> None:
    with recording_server() as listener:
        listener.responses = [answer]
        with pytest.raises(StackdError) as refused:
            deliver(f"{listener.address}/hooks/x7", "main", (RECOVERED,))
    assert (refused.value.code, refused.value.message, refused.value.retry) == ("news.refused", message, retry)


def test_webhook_redirect_to_another_origin_is_not_followed() -> None:
    with recording_server() as other, recording_server() as listener:
        for code in (302, 307, 308):
            listener.responses = [(code, {"Location": f"{other.address}/hooks/x7"}, b"")]
            with pytest.raises(StackdError, match=f"returned HTTP {code}"):
                deliver(f"{listener.address}/", "main", (RECOVERED,))
    assert other.requests == []


def test_unreachable_webhook_raises_a_retryable_error() -> None:
    with recording_server() as listener:
        address = listener.address
    with pytest.raises(StackdError) as refused:
        deliver(f"{address}/hooks/x7", "main", (RECOVERED,))
    assert (refused.value.code, refused.value.retry) == ("news.unreachable", Retry.LATER)
    assert "x7" not in str(refused.value)


def test_non_http_notification_url_is_delivered_through_apprise() -> None:
    pytest.importorskip("apprise")
    with recording_server() as listener:
        place = listener.address.removeprefix("http://")
        deliver(f"json://{place}/hooks/x7", "main", (FAILED,))
        listener.responses = [(500, {}, b"")]
        with pytest.raises(StackdError) as refused:
            deliver(f"json://{place}/hooks/x7", "main", (FAILED,))
    request = listener.requests[0]
    assert (request.path, request.body["title"]) == ("/hooks/x7", title("main", [FAILED]))
    assert request.body["message"] == body([FAILED])
    assert refused.value.retry is Retry.LATER
    with pytest.raises(StackdError) as unknown:
        deliver("carrier-pigeon://loft", "main", (RECOVERED,))
    assert (unknown.value.code, "pigeon" in str(unknown.value)) == ("news.address", False)


@pytest.mark.parametrize(
    ("setting", "value", "code"),
    [
        ("stackd.notify.targets.APPRISE_SECONDS", 0.001, "news.unreachable"),
        ("sys.executable", "/bin/false", "news.failed"),
        ("sys.executable", "/nonexistent", "news.failed"),
    ],
)
def test_apprise_process_that_times_out_or_fails_raises_a_retryable_error(monkeypatch, setting, value, code) -> None:
    pytest.importorskip("apprise")
    monkeypatch.setattr(setting, value)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(StackdError) as failed:
        deliver(f"json://127.0.0.1:{silent.getsockname()[1]}/hooks/x7", "main", (FAILED,))
    assert (failed.value.code, failed.value.retry) == (code, Retry.LATER)
    assert "x7" not in str(failed.value)


def test_webhook_redirect_within_the_origin_is_followed_a_limited_number_of_times() -> None:
    with recording_server() as listener:
        listener.responses = [(307, {"Location": "/renamed"}, b"")]
        deliver(f"{listener.address}/old", "main", (RECOVERED,))
        first, second = listener.requests
        assert (second.path, second.body) == ("/renamed", first.body)
        listener.responses = [(307, {"Location": "/loop"}, b"")] * 10
        with pytest.raises(StackdError, match="returned HTTP 307"):
            deliver(f"{listener.address}/loop", "main", (RECOVERED,))


def test_notification_text_is_escaped_for_a_chat_service_that_expects_html() -> None:
    pytest.importorskip("apprise")
    crash = Notification(event="problem", subject="web", what="web failed", plan=("line 1, in <module>", "KeyError"))
    with recording_server() as listener:
        deliver(f"json://{listener.address.removeprefix('http://')}/?format=html", "main", (crash,))
    message = listener.requests[0].body["message"]
    assert "<module>" not in message
    assert message.endswith("<br/>KeyError")
