"""The error for an image registry's rate limit. Pulls are retried after a delay, with or without Docker."""

from __future__ import annotations

from stackd.base.errors import Retry, StackdError


class RateLimitError(StackdError):
    """A registry refuses pulls for a while. `after_seconds` is its Retry-After delay, or 0 if it named none."""

    def __init__(self, registry: str, reason: str, after_seconds: int = 0) -> None:
        # The advice is part of the message, because a task that is retrying shows no hint.
        advice = f"to raise the limit, run `stackd registry login {registry}`"
        wait = f"; it asks to wait {after_seconds} s" if after_seconds else ""
        message = f"the rate limit of {registry} was reached: {reason.rstrip('.')}{wait}; {advice}"
        super().__init__("image.registry.unreachable", message, retry=Retry.LATER)
        self.after_seconds = after_seconds
