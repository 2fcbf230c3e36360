"""Validates a remote URL, ref and path before they are passed to git.

A URL determines which program git runs, so only known forms are accepted: https, ssh and local repositories. Plain http and git
URLs are allowed only for loopback, because a man in the middle could otherwise decide what is deployed. Remote helpers such as
`ext::`, and anything that could be parsed as an option, are rejected.
"""

from __future__ import annotations

import os
import posixpath
import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from stackd.base.errors import StackdError
from stackd.spec.files import path_inside

_SSH_HOST = r"(?:[A-Za-z0-9._-]+@)?(?P<host>[A-Za-z0-9._-]+|\[[0-9A-Fa-f:]+\])"
_SCP = re.compile(rf"{_SSH_HOST}:(?!:)(?P<path>.+)")
_SSH_URL = re.compile(rf"ssh://{_SSH_HOST}(?::(?P<port>[0-9]+))?/")
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_FORMS = "https://HOST/PATH, ssh://USER@HOST/PATH, USER@HOST:PATH, or, on the manager itself, the path of a repository"
_BAD_IN_REF = re.compile(r"\.\.|@\{|[\x00-\x20\x7f~^:?*\[\\]|//|\.lock(?:/|$)")


@dataclass(frozen=True, slots=True)
class Remote:
    """A validated git remote. `protocol` is git's name for the transport."""

    url: str
    protocol: str

    @property
    def name(self) -> str:
        return repository_name(self.url)

    def local_directories(self) -> tuple[str, ...]:
        """Return the paths to mark as `safe.directory` for a local repository, which may be owned by another user."""
        if self.protocol != "file":
            return ()
        path = self.url.removeprefix("file://").rstrip("/")
        return path, posixpath.join(path, ".git")


def repository_name(url: str) -> str:
    """Return the last part of a repository's URL or path, without `.git`."""
    return re.split(r"[/:]", url.rstrip("/"))[-1].removesuffix(".git")


def validate_remote(url: str, *, allow_local: bool) -> Remote:
    """Validate `url` and return it as a Remote. Raises StackdError `source.url.bad`.

    `allow_local` permits paths and file:// URLs, which only a user on this host may specify.
    """
    if not url or url.startswith("-") or not url.isprintable() or url != url.strip():
        raise _url_error(url, "not a valid URL")
    if re.match(r"[A-Za-z0-9+.-]+::", url):
        raise _url_error(url, "git remote helpers are not supported because they run programs")
    if "://" in url:
        return _from_url(url, allow_local)
    scp = _SCP.fullmatch(url)
    if scp and "/" not in url[: url.index(":")]:
        return Remote(url, "ssh") if not scp["host"].startswith("-") else _refuse(url)
    if not allow_local:
        raise _url_error(url, "local paths are not allowed here")
    return Remote(os.path.abspath(url), "file")


def _from_url(url: str, allow_local: bool) -> Remote:
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
    except ValueError as exc:
        raise _url_error(url, str(exc)) from exc
    if parts.password is not None:
        # Check this before any message quotes the URL, which also appears in the status and the process list.
        raise StackdError(
            "source.url.secret",
            f"the source URL for {host} contains a password",
            hint="remove it from the URL and use `stackd source add NAME --git URL --token-file FILE`",
        )
    if host.startswith("-"):
        raise _url_error(url, "not a valid URL")
    match parts.scheme:
        case "https" | "ssh" if host:
            return Remote(url, parts.scheme)
        case "http" | "git" if host in _LOOPBACK:
            return Remote(url, parts.scheme)
        case "http" | "git":
            raise _url_error(url, f"{parts.scheme} is neither encrypted nor authenticated")
        case "file" if allow_local and not host:
            return Remote(url, "file")
        case _:
            raise _url_error(url, f'the scheme "{parts.scheme}" is not allowed here')


def _refuse(url: str) -> Remote:
    raise _url_error(url, "not a valid URL")


def repository_of(url: str) -> str:
    """Reduce a git URL to its host and path, which are the same over HTTPS and SSH."""
    place = re.sub(r"^(\w+://)?([^/]*@)?", "", url)
    return re.sub(r":(\d+/)?", "/", place, count=1).rstrip("/").removesuffix(".git").rstrip("/")


def keyscan_command(url: str) -> str:
    """Return the command that saves the host key of an ssh remote. ssh looks a key up by host and port."""
    found = _SSH_URL.match(url) if "://" in url else _SCP.fullmatch(url)
    if found is None:
        return "ssh-keyscan [-p PORT] HOST > FILE"
    host = found["host"].strip("[]")
    if port := found.groupdict().get("port"):
        return f"ssh-keyscan -p {port} {host} > FILE"
    return f"ssh-keyscan {host} > FILE"


def is_ref_name(ref: str) -> bool:
    """Return True if `ref` follows the rules of git-check-ref-format."""
    return not (ref.startswith(("-", "/", ".")) or ref.endswith(("/", ".")) or _BAD_IN_REF.search(ref))


def validate_ref(ref: str, *, hint: str | None = None) -> str:
    """Return `ref` if it is a valid branch, tag or commit name ("" is the remote's HEAD).

    Raises StackdError `source.ref.bad`.
    """
    if not is_ref_name(ref):
        raise StackdError("source.ref.bad", f'"{ref}" is not a valid branch, tag or commit', hint=hint)
    return ref


def validate_path(path: str) -> str:
    """Normalize the directory to read in a repository ("" is the root). Raises StackdError `source.path.bad`."""
    try:
        normal = path_inside(path or ".")
    except StackdError as exc:
        raise StackdError("source.path.bad", f'"{path}" is outside the repository') from exc
    return "" if normal == "." else normal


def _url_error(url: str, reason: str) -> StackdError:
    return StackdError("source.url.bad", f'invalid source URL "{url}": {reason}', hint=f"use {_FORMS}")
