"""Commit status requests for the GitHub, GitLab, Gitea and Forgejo APIs. No I/O.

A status is sent only to the server that hosts the git repository; no settings file in the repository can redirect it.
"""

from __future__ import annotations

import enum
import posixpath
from dataclasses import dataclass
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
    Forge.GITEA: ("pending", "pending", "success", "failure", "warning"),
    Forge.FORGEJO: ("pending", "pending", "success", "failure", "warning"),
}
"""The commit status names of each git forge, in the order of the `Outcome` members."""

_KNOWN_HOSTS = {
    "github.com": Forge.GITHUB,
    "gitlab.com": Forge.GITLAB,
    "codeberg.org": Forge.GITEA,
    "gitea.com": Forge.GITEA,
}


@dataclass(frozen=True, slots=True)
class CommitStatus:
    commit: str
    outcome: Outcome
    description: str = ""


def detect_forge(location: str, configured: str) -> Forge:
    """Return the type of git hosting service (GitHub, GitLab, Gitea or Forgejo): `configured` if it is set, otherwise detected
    from the host in the git URL `location`. Raises StackdError("news.forge").
    """
    if configured:
        return Forge(configured)
    if (known := _KNOWN_HOSTS.get(_split_git_url(location)[1])) is not None:
        return known
    hint = "set the forge in the source's settings: commit_status: {forge: gitlab}"
    raise StackdError("news.forge", "cannot detect the forge type of the repository's host", hint=hint)


def build_status_request(forge: Forge, location: str, token: str, source: str, status: CommitStatus) -> PostRequest:
    """Build the API request that shows a commit's deployment status on GitHub, GitLab, Gitea or Forgejo. `location` is the
    repository's git URL, and `source` is stackd's name for the repository, which labels the status.
    """
    base, host, path = _split_git_url(location)
    state = _STATE_NAMES[forge][list(Outcome).index(status.outcome)]
    name, description = f"stackd/{source}", plain_line(status.description)[:MAX_DESCRIPTION_LENGTH]
    if forge is Forge.GITLAB:
        url = f"{base}/api/v4/projects/{quote(path, safe='')}/statuses/{status.commit}"
        return PostRequest(url, {"state": state, "name": name, "description": description}, {"PRIVATE-TOKEN": token})
    folder, repository = posixpath.split(path)
    prefix, owner = posixpath.split(folder)
    place = f"repos/{quote(owner)}/{quote(repository)}/statuses/{status.commit}"
    body = {"state": state, "context": name, "description": description}
    if forge is not Forge.GITHUB:
        root = f"{base}/{prefix}" if prefix else base  # the forge may be served under a subpath
        return PostRequest(f"{root}/api/v1/{place}", body, {"Authorization": f"token {token}"})
    root = "https://api.github.com" if host == "github.com" else f"{base}/api/v3"
    headers = {
        "Authorization": f"Bearer {token}",
        "Accept": "application/vnd.github+json",
        "X-GitHub-Api-Version": "2022-11-28",
    }
    return PostRequest(f"{root}/{place}", body, headers)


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
        base = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}" if parts.scheme in ("https", "http") else f"https://{host}"
    else:
        place, _, path = location.partition(":")
        host = "" if place.startswith("/") else place.rpartition("@")[2]
        base = f"https://{host}"
    if not host:
        raise StackdError("news.forge", "a local repository has no forge for commit statuses")
    return base, host, path.strip("/").removesuffix(".git")
