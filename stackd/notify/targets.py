"""Delivery of notifications to Apprise URLs and JSON webhooks. Only this module imports `apprise`.

A target URL contains credentials, so it never appears in errors or logs.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from stackd.base.errors import Retry, StackdError
from stackd.notify.apprise_tls import configure_apprise_tls
from stackd.notify.http_post import PostRequest, send
from stackd.notify.message import Notification, body, document, title

_HTTP_SCHEMES = ("https://", "http://")


def deliver(address: str, source: str, notifications: Sequence[Notification]) -> None:
    """Send notifications about the git repository named `source` as one message to `address`, an Apprise URL or a JSON webhook.
    Blocks, so call it from a thread. Raises StackdError `news.*`.
    """
    service = _find_apprise_service(address)
    if service is None:
        send(PostRequest(address, document(source, notifications)))
        return
    import apprise

    configure_apprise_tls()
    heading = title(source, notifications)
    # Only `Apprise.notify` converts the text to the service's format, such as HTML for Telegram and mail.
    if not apprise.Apprise(service).notify(body(notifications) or heading, heading, body_format=apprise.NotifyFormat.TEXT):
        raise StackdError("news.refused", f"{service.service_name} did not accept the notification", retry=Retry.LATER)


def _find_apprise_service(address: str) -> Any:
    """Return the Apprise service for a URL, or None for a plain JSON webhook. Apprise also recognizes some HTTP URLs."""
    is_web = address.startswith(_HTTP_SCHEMES)
    try:
        import apprise  # optional and large
    except ImportError:
        if is_web:
            return None
        hint = "run `pip install apprise` in stackd's environment on every manager"
        raise StackdError("news.apprise", "this notification URL requires the apprise package", hint=hint) from None
    logging.getLogger("apprise").setLevel(logging.CRITICAL)  # apprise would log secret URLs
    service = apprise.Apprise.instantiate(address)
    if service is None and not is_web:
        hint = "use an Apprise URL such as slack://..., or https://HOST/PATH for a JSON webhook"
        raise StackdError("news.address", "unsupported notification URL", hint=hint)
    return service
