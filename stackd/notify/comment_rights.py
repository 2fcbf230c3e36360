"""Finds out whether a forge's token may comment on pull requests, without posting anything. Blocks."""

from __future__ import annotations

from http import HTTPStatus

import msgspec

from stackd.base.errors import StackdError
from stackd.notify.commit_status import Forge, RepositoryApi
from stackd.notify.http_post import PostRequest, RateLimited, Rejection, exchange

COMMENT_RIGHTS = {
    Forge.GITHUB: "the permission `Pull requests: write`, or the scope `repo`",
    Forge.GITLAB: "the scope `api`",
    Forge.GITEA: "the scope `write:issue`",
    Forge.FORGEJO: "the scope `write:issue`",
}

_NO_COMMENT_ID = 2**63 - 1

_MAX_TOKEN_BYTES = 64 * 1024


class _GitLabToken(msgspec.Struct, frozen=True):
    scopes: tuple[str, ...]


def may_comment(api: RepositoryApi, ca_pem: str = "") -> bool | None:
    """Return whether a token that can list pull requests may also comment on them, or None if the forge doesn't tell."""
    try:
        if api.forge is Forge.GITHUB:
            return _ask_github(api, ca_pem)
        if api.forge is Forge.GITLAB:
            return _ask_gitlab(api, ca_pem)
        return _ask_gitea(api, ca_pem)
    except StackdError, msgspec.MsgspecError:
        return None


def _ask_github(api: RepositoryApi, ca_pem: str) -> bool | None:
    """Read a classic token's scopes. No response has the permissions of a fine-grained token."""
    reply = exchange(PostRequest(api.url, {}, api.headers, "GET"), ca_pem)
    scopes = reply.headers.get("x-oauth-scopes", "").replace(",", " ").split()
    if not scopes:
        return None
    return "repo" in scopes or "public_repo" in scopes  # without `repo`, it can only have listed a public repository


def _ask_gitlab(api: RepositoryApi, ca_pem: str) -> bool | None:
    root = api.url.rpartition("/projects/")[0]
    reply = exchange(PostRequest(f"{root}/personal_access_tokens/self", {}, api.headers, "GET"), ca_pem, _MAX_TOKEN_BYTES)
    scopes = msgspec.json.decode(reply.body, type=_GitLabToken).scopes
    if "api" in scopes:
        return True
    if "read_api" in scopes:
        return False
    return None  # it reads the API by other permissions than scopes


def _ask_gitea(api: RepositoryApi, ca_pem: str) -> bool | None:
    """Send an empty edit of a comment that doesn't exist. A token can't read its own scopes, but they are checked first."""
    try:
        exchange(PostRequest(f"{api.url}/issues/comments/{_NO_COMMENT_ID}", {}, api.headers, "PATCH"), ca_pem)
    except RateLimited:
        return None
    except Rejection as rejection:
        if rejection.status == HTTPStatus.FORBIDDEN:
            return False
        if rejection.status in (HTTPStatus.NOT_FOUND, HTTPStatus.UNPROCESSABLE_ENTITY):
            return True
    return None
