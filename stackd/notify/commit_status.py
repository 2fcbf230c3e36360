"""Commit status requests for the GitHub, GitLab, Gitea and Forgejo APIs. No I/O.

A status is sent only to the server that hosts the git repository; no settings file in the repository can redirect it.
"""

from __future__ import annotations

import enum
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import quote, urlsplit

from stackd.base.errors import StackdError
from stackd.notify.http_post import PostRequest
from stackd.notify.plain_text import plain_line

MAX_DESCRIPTION_LENGTH = 140
"""Maximum length of a status description on GitHub. Other forges allow more."""


class Forge(enum.StrEnum):
    GITHUB = "github"
    GITLAB = "gitlab"
    GITEA = "gitea"
    FORGEJO = "forgejo"


class Outcome(enum.StrEnum):
    """Deployment state of a commit."""

    WAITING = "waiting"
    ROLLING = "rolling"
    DONE = "done"
    FAILED = "failed"
    SUPERSEDED = "superseded"


_STATE_NAMES = {
    Forge.GITHUB: ("pending", "pending", "success", "failure", "error"),
    Forge.GITLAB: ("pending", "running", "success", "failed", "canceled"),
    Forge.GITEA: ("pending", "pending", "success", "failure", "skipped"),
    Forge.FORGEJO: ("pending", "pending", "success", "failure", "warning"),
}
"""The commit status names of each git forge, in the order of the `Outcome` members. Gitea counts `warning` as a failure, and
Forgejo has had `skipped` only since 2026.
"""

_FOUR_BYTE_CHARACTER = re.compile(r"[\U00010000-\U0010ffff]")
"""GitHub refuses a description with one of these, which include most emoji."""

_KNOWN_HOSTS = {
    "github.com": Forge.GITHUB,
    "gitlab.com": Forge.GITLAB,
    "codeberg.org": Forge.GITEA,
    "gitea.com": Forge.GITEA,
}

_SSH_HOSTS = {"ssh.github.com": "github.com", "altssh.gitlab.com": "gitlab.com"}
"""The host names under which forges offer SSH on port 443, with the forge's own host name."""


@dataclass(frozen=True, slots=True)
class CommitStatus:
    """`link` is the page with details. On GitLab, the status becomes a job of the existing `pipeline`, if that is set."""

    commit: str
    outcome: Outcome
    description: str = ""
    link: str = ""
    pipeline: int = 0


@dataclass(frozen=True, slots=True)
class RepositoryApi:
    """The URL of a repository in the API of its git hosting service, and the headers that authenticate requests to it."""

    forge: Forge
    url: str
    headers: Mapping[str, str] = field(repr=False)


def detect_forge(location: str, configured: str) -> Forge:
    """Return the type of git hosting service (GitHub, GitLab, Gitea or Forgejo): `configured` if it is set, otherwise detected
    from the host in the git URL `location`. Raises StackdError("news.forge").
    """
    if configured:
        return Forge(configured)
    if (known := _KNOWN_HOSTS.get(_split_git_url(location)[1])) is not None:
        return known
    hint = "name the git hosting service in .stackd.yaml, for example commit_status: {forge: gitlab}"
    raise StackdError("news.forge", "cannot detect which git hosting service (forge) the repository is on", hint=hint)


def build_status_request(
    forge: Forge, location: str, token: str, source: str, status: CommitStatus, api: str = ""
) -> PostRequest:
    """Build the API request that shows a commit's deployment status on GitHub, GitLab, Gitea or Forgejo. `location` is the
    repository's git URL, and `source` is stackd's name for the repository, which labels the status. `api` overrides the root
    URL of the forge's API. Raises StackdError("news.forge").
    """
    return status_request(repository_api(forge, location, token, api), source, status)


def status_request(api: RepositoryApi, name: str, status: CommitStatus) -> PostRequest:
    """Build the request that sets the commit status named `stackd/NAME` through the API of a git hosting service."""
    description = plain_line(status.description)[:MAX_DESCRIPTION_LENGTH]
    if api.forge is Forge.GITHUB:
        description = _FOUR_BYTE_CHARACTER.sub("\N{REPLACEMENT CHARACTER}", description)
    body = {
        "state": _STATE_NAMES[api.forge][list(Outcome).index(status.outcome)],
        "name" if api.forge is Forge.GITLAB else "context": f"stackd/{name}",
        "description": description,
        **({"target_url": status.link} if status.link else {}),
        **({"pipeline_id": status.pipeline} if status.pipeline else {}),
    }
    return PostRequest(f"{api.url}/statuses/{status.commit}", body, api.headers)


def repository_api(forge: Forge, location: str, token: str, api: str = "") -> RepositoryApi:
    """Return the API URL and authentication headers for the repository with the git URL `location`. `api` overrides the root
    URL of the git hosting service's API. Raises StackdError("news.forge").
    """
    base, host, path = _split_git_url(location)
    api = api.rstrip("/")
    if api:
        _check_api_url(api, location)
    if forge is Forge.GITLAB:
        subpath = urlsplit(api).path.removesuffix("/api/v4").lstrip("/")
        project = path.removeprefix(f"{subpath}/") if _is_http(location) else path  # SSH URLs don't include the subpath
        return RepositoryApi(forge, f"{api or f'{base}/api/v4'}/projects/{quote(project, safe='')}", {"PRIVATE-TOKEN": token})
    folder, repository = posixpath.split(path)
    prefix, owner = posixpath.split(folder)
    place = f"repos/{quote(owner)}/{quote(repository)}"
    if forge is not Forge.GITHUB:
        root = api or posixpath.join(base, prefix, "api/v1")  # the forge may be served under a subpath
        return RepositoryApi(forge, f"{root}/{place}", {"Authorization": f"token {token}"})
    root = api or ("https://api.github.com" if host == "github.com" else f"{base}/api/v3")
    headers = {
        "Authorization": f"Bearer {token}",
        "Accept": "application/vnd.github+json",
        "X-GitHub-Api-Version": "2022-11-28",
    }
    return RepositoryApi(forge, f"{root}/{place}", headers)


def _check_api_url(api: str, location: str) -> None:
    """Raise StackdError("news.forge") unless `api` is on the server of the repository at `location`. Anyone who can push
    controls the `api` setting, and must not be able to send the token elsewhere.
    """
    base, host, _ = _split_git_url(location)
    port = "" if _is_http(location) else r"(?::\d+)?"  # an SSH URL doesn't tell the web server's port
    subdomain = f"https://api.{host}"  # as in GitHub Enterprise Cloud
    if not re.fullmatch(rf"(?:{re.escape(base)}{port}|{re.escape(subdomain)})(?:/[\w./~-]*)?", api):
        message = f"cannot post commit statuses to {api}: commit_status.api must be on the repository's host"
        raise StackdError("news.forge", message, hint=f"use a URL that starts with {base}/")


def _is_http(location: str) -> bool:
    return location.startswith(("https://", "http://"))


def is_duplicate_status(error: StackdError) -> bool:
    """Return True if the git hosting service rejected a commit status only because the commit already has that status. Only
    GitLab does this.
    """
    return error.code == "news.refused" and "Cannot transition status" in error.message


def _split_git_url(location: str) -> tuple[str, str, str]:
    """Split a git URL into the web base URL, host name and repository path. Raises StackdError("news.forge")."""
    if "://" in location:
        parts = urlsplit(location)
        host, path = parts.hostname or "", parts.path
    else:
        place, _, path = location.partition(":")
        host = "" if place.startswith("/") else place.rpartition("@")[2]
    if not host:
        raise StackdError("news.forge", "cannot post commit statuses for a local repository, which has no git hosting service")
    host = _SSH_HOSTS.get(host, host)
    base = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}" if _is_http(location) else f"https://{host}"
    return base, host, path.strip("/").removesuffix(".git")
