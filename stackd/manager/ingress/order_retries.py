"""Decides when an ACME order that has failed is tried again. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.base.time import DAY, HOUR, MINUTE, SECOND, Duration, Instant
from stackd.engine.state.model import CertificateOrder
from stackd.ingress.acme import LETS_ENCRYPT, RATE_LIMITED, AcmeError
from stackd.ingress.dns_hook import HookFailed

DNS_RETRY_NS = Duration(30 * SECOND)
"""Delay before retrying a host name that does not resolve to this cluster, or after a failure of the ACME server."""

RETRY_DELAYS_NS = tuple(map(Duration, (MINUTE, 10 * MINUTE, 100 * MINUTE, DAY)))
"""Delays after consecutive rejections. ACME servers allow five failures per hour and eventually expect at most one a day."""

MAX_FAILURES_PER_HOUR = 5
"""Let's Encrypt's limit of failed validations per host name and hour."""

HOOK_RETRY_NS = Duration(5 * MINUTE)


def after_failure(order: CertificateOrder, error: StackdError, directory: str, now: Instant) -> CertificateOrder:
    """Return an order with its error and its next try. It is resumed then, because its certificate may already have been
    issued, unless the ACME server has rejected it.
    """
    if isinstance(error, AcmeError):
        order = replace(order, not_before=Instant(now + error.after_seconds * SECOND))
        if error.is_rejection:
            return _after_rejection(order, error, directory, now)
    pause = HOOK_RETRY_NS if isinstance(error, HookFailed) else DNS_RETRY_NS
    next_try = Instant(now + pause)
    if isinstance(error, AcmeError):
        next_try = max(next_try, order.not_before)
    return replace(order, trouble=error.message, next_try=next_try)


def _after_rejection(order: CertificateOrder, error: AcmeError, directory: str, now: Instant) -> CertificateOrder:
    next_try = now + RETRY_DELAYS_NS[min(order.attempts, len(RETRY_DELAYS_NS) - 1)]
    rejected_at = (*(at for at in order.rejected_at if now - at < HOUR), now)[-MAX_FAILURES_PER_HOUR:]
    tries_left = MAX_FAILURES_PER_HOUR - len(rejected_at)
    trouble = error.message
    not_before: int = order.not_before
    if tries_left <= 1:  # the last one is kept for a change of the settings
        not_before = max(not_before, rejected_at[0] + HOUR)
    if error.kind == RATE_LIMITED:
        not_before = max(not_before, next_try)
    elif directory == LETS_ENCRYPT:
        trouble += f", {tries_left} of {MAX_FAILURES_PER_HOUR} tries left this hour"
    return replace(
        order,
        url="",
        sealed_key=b"",
        attempts=order.attempts + 1,
        trouble=trouble,
        next_try=Instant(max(next_try, not_before)),
        rejected_at=rejected_at,
        not_before=Instant(not_before),
    )


def waiting_for_proxy(order: CertificateOrder, node: str, now: Instant) -> CertificateOrder:
    """Return an order without the delay that its failures have caused, except for the part that the CA demands."""
    next_try = min(order.next_try, order.not_before)
    if next_try <= now:
        next_try = Instant(0)
    trouble = f"waiting for the proxy on {node} to listen; `stackd status` says why it can't"
    return replace(order, trouble=trouble, next_try=next_try)
