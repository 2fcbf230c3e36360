"""Translates a git remote that depends on the user's ssh settings into URLs that work without them."""

from __future__ import annotations

import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass

from stackd.gitops.git.remote import repository_of
from stackd.util import ssh

_URL = re.compile(r"(?P<destination>ssh://(?:[^/]*@)?(?P<host>\[[^/]*\]|[^/:]+)(?::\d+)?)(?P<path>/.+)")
_SCP = re.compile(r"(?P<destination>(?:[^/:]*@)?(?P<host>[^/:]+)):(?!//|:)(?P<path>.+)")

_WEB_HOSTS = {
    "ssh.github.com": "github.com",
    "altssh.gitlab.com": "gitlab.com",
    "altssh.bitbucket.org": "bitbucket.org",
    "ssh.bitbucket.org": "bitbucket.org",
}
"""The names at which git hosts serve only ssh, each with the name that serves HTTPS."""


@dataclass(frozen=True, slots=True)
class SshRemote:
    """A remote's host and path as they are written, and ssh's settings for it."""

    host: str
    path: str
    settings: Mapping[str, str]

    @classmethod
    def parse(cls, url: str) -> SshRemote | None:
        """Return None unless git would use ssh for the URL, and ssh can name its settings."""
        found = _URL.fullmatch(url) or _SCP.fullmatch(url)
        if found is None or not ssh.is_destination(found["destination"]):
            return None
        settings = ssh.read_settings(found["destination"])
        return cls(found["host"].strip("[]"), found["path"], settings) if "hostname" in settings else None

    @property
    def ssh_url(self) -> str:
        user = self.settings["user"]
        account = f"{user}@{ssh.bracketed(self.settings['hostname'])}"
        if self.settings["port"] == ssh.DEFAULT_PORT:
            return f"{account}:{self.path}"
        path = self.path
        if user != "git" and not path.startswith(("/", "~")):  # a person's home folder, which a git host doesn't have
            path = f"~/{path}"
        return f"ssh://{account}:{self.settings['port']}/{path.lstrip('/')}"

    def https_url(self) -> str:
        """Return the likely HTTPS URL. A name that DNS knows stays, because only ssh may have to go elsewhere."""
        real = self.settings["hostname"]
        if real != self.host and "." in self.host and _resolves(self.host):
            return self.https_url_at(self.host)
        return self.https_url_at(real)

    def https_url_at(self, host: str) -> str:
        return f"https://{ssh.bracketed(_WEB_HOSTS.get(host, host))}/{self.path.strip('/').removesuffix('.git')}.git"


def repositories_at(url: str) -> set[str]:
    """Return each name, in the form of `repository_of`, under which a source may follow a remote."""
    urls = [url]
    if remote := SshRemote.parse(url):
        urls += [remote.ssh_url, remote.https_url_at(remote.host), remote.https_url_at(remote.settings["hostname"])]
    return set(map(repository_of, urls))


def _resolves(host: str) -> bool:
    try:
        return bool(socket.getaddrinfo(host, None))
    except OSError, UnicodeError:
        return False
