"""Certificates of host names that people bring themselves: secrets that hold the chain and its key."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import OpenBlob
from stackd.security.names import end_of
from stackd.spec.stack import TLS_AUTO, TLS_OFF, Route


def given_chain(view: View, service: Service, route: Route, open_blob: OpenBlob) -> bytes:
    """What the secret of a route holds; b"" if it names none. Raises StackdError if that can't be used."""
    if route.tls in (TLS_AUTO, TLS_OFF):
        return b""
    secret = view.secrets.get(route.tls)
    blob = view.blobs.get(secret.digest) if secret is not None and secret.stack in ("", service.stack) else None
    if blob is None:
        raise StackdError("names.secret.missing", f"{service.name} may use no secret of that name")
    chain = open_blob(blob.data, blob.digest) if blob.sealed else blob.data
    end_of(chain)
    return chain
