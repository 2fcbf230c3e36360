"""The program that sends one notification through Apprise, trusting the same servers as stackd's own HTTP client.

Apprise accepts no TLS context. Its HTTP services use urllib3 with certifi's CAs instead of the system's, its mail service uses
Python's default context, and both reject many private CAs. So the two functions that create their contexts are
wrapped, which is why this runs outside the daemon.

It reads the arguments of `_send` as a JSON object from stdin, because the URL is secret, and writes the result as JSON.
"""

from __future__ import annotations

import json
import ssl
import sys
from typing import Any

import apprise
import urllib3.connection

from stackd.util.http import set_certificate_checks


def _send(address: str, title: str, body: str) -> bool:
    """Send a notification, and return True if the service accepted it."""
    service = apprise.Apprise.instantiate(address)
    # Only `Apprise.notify` converts the text to the service's format, such as HTML for Telegram and mail.
    return bool(apprise.Apprise(service).notify(body, title, body_format=apprise.NotifyFormat.TEXT))


def _configure_tls() -> None:
    """Make all later connections of this process trust the system's CAs, with stackd's certificate checks."""
    create_for_http, create_for_mail = urllib3.util.ssl_.create_urllib3_context, ssl.create_default_context

    def http_context(*arguments: Any, **options: Any) -> ssl.SSLContext:
        context = create_for_http(*arguments, **options)
        context.load_default_certs()
        set_certificate_checks(context)
        return context

    def mail_context(*arguments: Any, **options: Any) -> ssl.SSLContext:
        context = create_for_mail(*arguments, **options)
        set_certificate_checks(context)
        return context

    urllib3.connection.create_urllib3_context = http_context  # type: ignore[attr-defined]
    ssl.create_default_context = mail_context


if __name__ == "__main__":
    _configure_tls()
    json.dump(_send(**json.load(sys.stdin)), sys.stdout)
