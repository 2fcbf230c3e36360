"""Makes Apprise trust the same servers as stackd's own HTTP client.

Apprise accepts no TLS context. Its HTTP services use urllib3 with certifi's CAs instead of the system's, its mail service uses
Python's default context, and on Python 3.13 both reject many private CAs. So the two functions that create their contexts are
wrapped. Nothing else in the daemon uses urllib3 with TLS, and `util.http.tls_context` sets the same checks anyway.
"""

from __future__ import annotations

import functools
import ssl
from typing import Any

from stackd.util.http import set_certificate_checks


@functools.cache
def configure_apprise_tls() -> None:
    """Make all later connections of Apprise trust the system's CAs, with stackd's certificate checks."""
    import urllib3.connection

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
