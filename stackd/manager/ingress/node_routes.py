"""Conversion of resolved routes to the records that ingress nodes receive. Passwords leave the leader only as hashes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import Pairs
from stackd.engine.state.model import Secret
from stackd.engine.state.routes.clear_routes import may_stay_in_clear
from stackd.engine.state.view import View
from stackd.ingress.desired_state import AuthService, IngressRoute
from stackd.ingress.passwords import hash_for_proxy
from stackd.manager.core.interfaces import OpenBlob
from stackd.manager.ingress.resolved_route import ResolvedRoute
from stackd.spec.routing.logins import parse_logins
from stackd.spec.routing.router import PathMatch
from stackd.spec.routing.rules import NO_RULES
from stackd.spec.stack import TLS_OFF


def ingress_route(view: View, resolved: ResolvedRoute, open_blob: OpenBlob) -> IngressRoute:
    """Convert an HTTP route to the record that ingress nodes receive, without its backend tasks. Raises StackdError if the
    secret for its basic authentication has no valid users.
    """
    if resolved.problem is not None:
        return fixed_response(resolved, 503)
    rules, auth = resolved.rules, resolved.auth
    if rules.basic_auth is not None and resolved.secret is not None:
        logins = rules.basic_auth.logins + _logins(view, resolved.secret, open_blob)
        rules = msgspec.structs.replace(rules, basic_auth=msgspec.structs.replace(rules.basic_auth, logins=logins))
    return msgspec.structs.replace(
        fixed_response(resolved, 0),
        port=resolved.port,
        http2=resolved.router.route.http2,
        https=resolved.router.https,
        rules=rules if rules != NO_RULES else None,
        auth=AuthService(service=auth.service.name, port=auth.port, https=auth.https) if auth is not None else None,
        is_stopped=resolved.service.stop is not None,
        is_https_only=resolved.is_https_only and not may_stay_in_clear(view, resolved.router.route),
    )


def fixed_response(resolved: ResolvedRoute, status: int) -> IngressRoute:
    """Return an HTTP route without backends, for which the ingress proxy always answers with the code `status`."""
    route, match = resolved.router.route, resolved.router.match
    return IngressRoute(
        host=route.host,
        path=route.path,
        service=resolved.service.name,
        secure=route.tls != TLS_OFF,
        match=match,
        status=status,
        stack=resolved.service.stack,
    )


def excluded_routes(served: Sequence[ResolvedRoute]) -> Iterator[tuple[IngressRoute, ResolvedRoute]]:
    """Yield an HTTP route that answers 404 for each path that a Traefik router's rule excludes, with that router's route. Paths
    that one of the `served` routes has are left out.
    """
    taken = {one.router.route.path for one in served if one.router.match is not PathMatch.EXACT}
    for one in served:
        for path in one.router.excluded:
            if path.startswith(one.router.route.path) and path not in taken:
                yield msgspec.structs.replace(fixed_response(one, 404), path=path, match=PathMatch.TEXT), one


def _logins(view: View, secret: Secret, open_blob: OpenBlob) -> Pairs:
    blob = view.blobs.get(secret.digest)
    data = b"" if blob is None else open_blob(blob.data, blob.digest) if blob.sealed else blob.data
    try:
        logins = parse_logins(data.decode())
    except UnicodeError:
        raise StackdError("spec.route.bad", f"the secret {secret.name} is not UTF-8 text") from None
    except StackdError as error:
        raise StackdError(error.code, f"in the secret {secret.name}, {error.message}") from None
    if not logins:
        raise StackdError("spec.route.bad", f"the secret {secret.name} has no users")
    return tuple((name, hash_for_proxy(password, salt=f"{secret.id}:{name}")) for name, password in logins)
