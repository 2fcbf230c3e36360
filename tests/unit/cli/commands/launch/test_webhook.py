"""`launch` serves a webhook only if the user says so."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from stackd.api.control.sources import WebhookView
from stackd.base.errors import Refused
from stackd.cli.commands.launch.webhook import check_webhook_option, offer_webhook
from stackd.spec.stack import TLS_OFF, Route

SECURE = SimpleNamespace(name="shop", routes=[Route(host="shop.test", port=80)])
PLAIN = SimpleNamespace(name="shop", routes=[Route(host="shop.test", port=80, tls=TLS_OFF)])


def a_session(option, *, is_attended=False):
    daemon = SimpleNamespace(call=lambda _method, request: WebhookView(source=request.source, url="the-url", secret="s3"))
    return SimpleNamespace(
        options=SimpleNamespace(webhook=option),
        source=None,
        interview=SimpleNamespace(is_attended=is_attended),
        invocation=SimpleNamespace(daemon=lambda: nullcontext(daemon)),
    )


@pytest.mark.parametrize(
    ("release", "option", "typed", "is_served"),
    [
        (SECURE, None, "", False),
        (SECURE, True, "", True),
        (SECURE, None, "y\n", True),
        (SECURE, None, "\n", False),
        (SECURE, False, "y\n", False),
        (PLAIN, None, "y\n", False),
    ],
)
def test_webhook_needs_the_option_or_a_yes(release, option, typed, is_served):
    with CliRunner().isolation(typed) as (output, *_):
        webhook = offer_webhook(a_session(option, is_attended=bool(typed)), release, "shop")
        assert (b"the-url" in output.getvalue()) == (webhook is not None) == is_served


def test_option_is_refused_without_a_name_for_it():
    check_webhook_option(a_session(True), SECURE)
    check_webhook_option(a_session(None), PLAIN)
    with pytest.raises(Refused, match="no host name with HTTPS"):
        check_webhook_option(a_session(True), PLAIN)
