"""Delivery of notifications to Apprise URLs and JSON webhooks.

A target URL contains credentials, so it never appears in errors or logs.
"""

from __future__ import annotations

import json
import logging
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from stackd.base.errors import Retry, StackdError
from stackd.notify.http_post import PostRequest, send
from stackd.notify.message import Notification, body, document, title

APPRISE_SECONDS = 120.0
"""Limit for one delivery through Apprise, which may make a request for each recipient and each part of a long message."""

_HTTP_SCHEMES = ("https://", "http://")


def deliver(address: str, source: str, notifications: Sequence[Notification]) -> None:
    """Send notifications about the git repository named `source` as one message to `address`, an Apprise URL or a JSON webhook.
    Blocks, so call it from a thread. Raises StackdError `news.*`.
    """
    service = _find_apprise_service(address)
    if service is None:
        send(PostRequest(address, document(source, notifications)))
        return
    heading = title(source, notifications)
    _send_in_child(service.service_name, {"address": address, "title": heading, "body": body(notifications) or heading})


def _send_in_child(service: str, message: dict[str, str]) -> None:
    """Run `apprise_child` for one message. Its stderr is discarded, because a traceback may quote the URL."""
    command = (sys.executable, "-I" if sys.flags.isolated else "-P", "-m", "stackd.notify.apprise_child")
    try:
        child = subprocess.run(
            command, input=json.dumps(message).encode(), capture_output=True, timeout=APPRISE_SECONDS, check=True
        )
    except subprocess.TimeoutExpired:
        text = f"{service} did not respond within {APPRISE_SECONDS:g} seconds"
        raise StackdError("news.unreachable", text, retry=Retry.LATER) from None
    except (OSError, subprocess.CalledProcessError) as error:
        cause = error.strerror if isinstance(error, OSError) else f"it exited with {error.returncode}"
        raise StackdError("news.failed", f"cannot run Apprise to notify {service}: {cause}", retry=Retry.LATER) from None
    if not json.loads(child.stdout):
        raise StackdError("news.refused", f"{service} did not accept the notification", retry=Retry.LATER)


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
