"""A daemon's check of the version of the client that calls it (`base.versions`)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from stackd import __version__
from stackd.api.control.service import APPLY
from stackd.api.rpc import codec
from stackd.api.rpc.method import AnyMethod
from stackd.api.transport.forwarding import CALLER_KEY
from stackd.base.errors import Refused
from stackd.base.versions import describe_outdated, is_supported


def check_client(metadata: Iterable[tuple[str, Any]] | None, method: AnyMethod) -> None:
    """Raise Refused("api.version.outdated") if a call comes from a client before the previous release.

    Clients before 2.0 name no version, and neither do daemons. But a daemon sends a deployment only when it forwards one.
    """
    entries = dict(metadata or ())
    version = entries.get(codec.VERSION_KEY, "")
    needs_version = method.path == APPLY.path and CALLER_KEY not in entries
    if (version or needs_version) and not is_supported(version):
        hint = f"install stackd {__version__} on this computer"
        raise Refused("api.version.outdated", describe_outdated("this command", version), hint=hint)
