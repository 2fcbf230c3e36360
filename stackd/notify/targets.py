"""Where messages go: an address as `apprise` writes it, or one that takes JSON. The only door to that library.

An address holds what lets one write there, so nothing of it is in any error or log.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from stackd.base.errors import Retry, StackdError
from stackd.notify.http_post import Post, send
from stackd.notify.message import News, body, document, title

_WEB = ("https://", "http://")


def deliver(address: str, source: str, news: Sequence[News]) -> None:
    """Tell one target. Blocking, for a thread. Raises StackdError `news.*`."""
    service = _service(address)
    if service is None:
        send(Post(address, document(source, news)))
        return
    if not service.notify(title=title(source, news), body=body(news) or title(source, news)):
        raise StackdError("news.refused", f"{service.service_name} didn't take the message", retry=Retry.LATER)


def _service(address: str) -> Any:
    """What carries messages there; None if the address itself takes JSON. Some services are known by their web address."""
    is_web = address.startswith(_WEB)
    try:
        import apprise  # optional, and large
    except ImportError:
        if is_web:
            return None
        hint = "install it beside stackd on every manager: pip install apprise"
        raise StackdError("news.apprise", "this address needs the library apprise", hint=hint) from None
    logging.getLogger("apprise").setLevel(logging.CRITICAL)  # it would log addresses
    service = apprise.Apprise.instantiate(address)
    if service is None and not is_web:
        hint = "write it as apprise does, such as slack://..., or as https://HOST/PATH, which gets JSON"
        raise StackdError("news.address", "no service has such an address", hint=hint)
    return service
