"""Asks a forge when a token expires, with one request. Blocks. The tokens of Gitea and Forgejo don't expire."""

from __future__ import annotations

from datetime import UTC, date, datetime, time
from email.utils import parsedate_to_datetime

import msgspec

from stackd.base.errors import StackdError
from stackd.notify.commit_status import Forge, RepositoryApi, detect_forge
from stackd.notify.http_post import PostRequest, Reply, exchange

_PREFIXES = {"ghp_": Forge.GITHUB, "github_pat_": Forge.GITHUB, "glpat-": Forge.GITLAB}

_APP_PREFIX = "ghs_"
"""A GitHub App's token lasts an hour, so a program already replaces it."""

_SAME_TIME_SECONDS = 60

_MAX_TOKEN_BYTES = 64 * 1024


class _GitLabToken(msgspec.Struct, frozen=True):
    expires_at: date | None = None


def forge_to_ask(location: str, configured: str, token: str) -> Forge | None:
    """Return the kind of forge at a git URL, if it can tell when `token` expires. The token's prefix is the last resort."""
    forge: Forge | None
    try:
        forge = detect_forge(location, configured)
    except StackdError:
        forge = next((kind for prefix, kind in _PREFIXES.items() if token.startswith(prefix)), None)
    if token.startswith(_APP_PREFIX) or forge not in (Forge.GITHUB, Forge.GITLAB):
        return None
    return forge


def read_expiry(api: RepositoryApi, ca_pem: str = "") -> datetime | None:
    """Return when a token of GitHub or GitLab expires, or None if the forge names no time. Raises StackdError `news.*`."""
    try:
        if api.forge is Forge.GITHUB:
            return _github_expiry(exchange(PostRequest(api.url, {}, api.headers, "GET"), ca_pem))
        root = api.url.rpartition("/projects/")[0]
        request = PostRequest(f"{root}/personal_access_tokens/self", {}, api.headers, "GET")  # open to every scope
        day = msgspec.json.decode(exchange(request, ca_pem, _MAX_TOKEN_BYTES).body, type=_GitLabToken).expires_at
    except ValueError, msgspec.MsgspecError:
        raise StackdError("news.refused", "cannot read the token's expiry in the response of the git hosting service") from None
    return datetime.combine(day, time.min, UTC) if day is not None else None


def _github_expiry(reply: Reply) -> datetime | None:
    header = reply.headers.get("github-authentication-token-expiration")
    if header is None:
        return None
    until = datetime.strptime(header.replace(" UTC", " +0000"), "%Y-%m-%d %H:%M:%S %z")
    answered_at = parsedate_to_datetime(reply.headers.get("date", ""))
    if until.timestamp() - answered_at.timestamp() < _SAME_TIME_SECONDS:
        return None  # GitHub has been seen to send its present time for fine-grained tokens
    return until
