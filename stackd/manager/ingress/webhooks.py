"""The webhooks that the leader sends to the entry nodes, which verify their signatures."""

from __future__ import annotations

import logging
from collections.abc import Iterator

from stackd.base.errors import StackdError
from stackd.engine.state.view import View
from stackd.ingress.desired_state import ServedWebhook
from stackd.manager.core.interfaces import OpenBlob
from stackd.manager.core.source_secrets import hook_secret

log = logging.getLogger(__name__)


def served_webhooks(view: View, open_blob: OpenBlob) -> Iterator[ServedWebhook]:
    """Yield the webhook of each source that has one. If its secret can't be decrypted, it accepts no request."""
    for source in view.sources.values():
        if source.webhook is None:
            continue
        try:
            secret = hook_secret(source, open_blob)
        except StackdError as error:
            log.error("cannot use webhook secret: source=%s error=%s", source.name, error.message)
            secret = ""
        yield ServedWebhook(source=source.name, host=source.webhook.host, secret=secret)
