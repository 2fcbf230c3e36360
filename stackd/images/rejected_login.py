"""The error for a login that a registry no longer accepts. Tasks wait for a new one, with or without Docker."""

from __future__ import annotations

from stackd.base.errors import StackdError

NODE_CREDENTIALS = "config.json"
"""The `subject` of a denied pull for which the node's Docker configuration or its credential helper has failed."""


class RejectedLoginError(StackdError):
    """A registry has rejected the credentials themselves, and not only their access to one repository."""

    def __init__(self, registry: str, message: str) -> None:
        hint = f"run `stackd registry login {registry}` to store a login in the cluster"
        super().__init__("image.registry.denied", message, hint=hint)
