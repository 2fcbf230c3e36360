"""Credentials for a private repository: an ssh key with known hosts, an https token, or a private CA certificate.

The cluster stores credentials sealed. Every manager can unseal them, so any leader can fetch. git and ssh read them from the
daemon's memory: they never appear on disk, in arguments or in environment variables.
"""

from __future__ import annotations

import base64
import binascii
import os
import re
import ssl
import sys
import tempfile
from contextlib import ExitStack
from urllib.parse import urlsplit

from stackd.base.errors import StackdError
from stackd.base.records import Record
from stackd.gitops.git.remote import Remote, keyscan_command
from stackd.util.syscalls import memfd_create

_PEM_KEY = re.compile(r"-----BEGIN (?P<kind>[A-Z ]*)PRIVATE KEY-----(?P<body>.*?)-----END (?P=kind)PRIVATE KEY-----", re.DOTALL)
_UNENCRYPTED = b"openssh-key-v1\0\0\0\0\x04none"
"""Prefix of the body of an OpenSSH private key that has no passphrase (PROTOCOL.key)."""

MIN_HOOK_SECRET_LENGTH = 16
"""Minimum length of a webhook secret. An attacker who guesses it can trigger unlimited polls of the repository."""

MAX_BYTES = 64 * 1024
"""Maximum size of each credential file. The known hosts of a large git host, or a private CA bundle, take a few KiB."""


HOOK = "hook secret"

DEFAULT_TOKEN_USER = "git"
"""Default user name for a token. Most git hosts check only the token but still require a user name."""


class Credentials(Record):
    """The credentials for a git repository that stacks are deployed from. Unset fields are "". The repr never shows the values.

    `user` is the user name for `token`, and `authority` is a CA certificate. `hook` is the secret that the git host signs
    webhooks with; it grants no access and is never sent.
    """

    ssh_key: str = ""
    known_hosts: str = ""
    user: str = ""
    token: str = ""
    authority: str = ""
    hook: str = ""

    def __repr__(self) -> str:
        return f"Credentials({', '.join(self.parts)})"

    @property
    def parts(self) -> tuple[str, ...]:
        """Return the display names of the git credentials that are set."""
        named = {"ssh key": self.ssh_key, "token": self.token, "CA certificate": self.authority, HOOK: self.hook}
        return tuple(name for name, value in named.items() if value)


NO_CREDENTIALS = Credentials()
"""Empty credentials: git then uses those of the user who runs the daemon."""


def check_credentials(credentials: Credentials, remote: Remote) -> None:
    """Raise StackdError `source.credentials.bad` if the credentials are invalid or unusable for this remote."""
    supported = {"ssh": ("ssh key",), "https": ("token", "CA certificate")}.get(remote.protocol, ())
    for part in credentials.parts:
        if part not in (*supported, HOOK):
            raise _credentials_error(f"the {part} cannot be used with a {remote.protocol} repository URL", _HINTS[part])
    if any(len(part) > MAX_BYTES for part in (credentials.ssh_key, credentials.known_hosts, credentials.authority)):
        raise _credentials_error(
            f"a credentials file is larger than {MAX_BYTES >> 10} KiB", "use a file that contains only the key or certificate"
        )
    if (credentials.known_hosts and not credentials.ssh_key) or (credentials.user and not credentials.token):
        raise _credentials_error("known hosts require an ssh key, and a user name requires a token", "specify both")
    if credentials.ssh_key:
        _check_key(credentials.ssh_key)
        if not credentials.known_hosts.strip():
            hint = f"run `{keyscan_command(remote.url)}`, verify the server's fingerprint, then pass --known-hosts FILE"
            raise _credentials_error("an ssh key requires the server's host key", hint)
    if credentials.token and (not credentials.token.isprintable() or not credentials.user.isprintable()):
        raise _credentials_error("the token must be a single line", "put only the token in the file")
    if credentials.hook and (len(credentials.hook) < MIN_HOOK_SECRET_LENGTH or not credentials.hook.isprintable()):
        raise _credentials_error(
            f"a webhook secret must be a single line of at least {MIN_HOOK_SECRET_LENGTH} characters",
            "generate one with `openssl rand -hex 32`",
        )
    if credentials.authority:
        try:
            ssl.create_default_context(cadata=credentials.authority)
        except (ssl.SSLError, ValueError) as exc:
            raise _credentials_error(
                "cannot parse the CA certificate", "use a PEM file that starts with -----BEGIN CERTIFICATE-----"
            ) from exc


_HINTS = {
    "ssh key": "use a URL of the form ssh://git@HOST/PATH or git@HOST:PATH",
    "token": "use a URL of the form https://HOST/PATH",
    "CA certificate": "use a URL of the form https://HOST/PATH",
}


def _check_key(text: str) -> None:
    found = _PEM_KEY.search(text)
    if found is None:
        raise _credentials_error("the ssh key is not a private key", "use the key file without the .pub extension")
    is_encrypted = "ENCRYPTED" in found["kind"] or "Proc-Type: 4,ENCRYPTED" in found["body"]
    if found["kind"] == "OPENSSH ":
        try:
            is_encrypted = not base64.b64decode(found["body"]).startswith(_UNENCRYPTED)
        except binascii.Error as exc:
            raise _credentials_error(
                "the ssh key is corrupt", "copy the whole private key file, including its BEGIN and END lines"
            ) from exc
    if is_encrypted:
        raise _credentials_error(
            "the ssh key is protected by a passphrase", "create a deploy key without a passphrase: ssh-keygen -t ed25519 -N ''"
        )


def _credentials_error(message: str, hint: str) -> StackdError:
    return StackdError("source.credentials.bad", message, hint=hint)


def token_user(credentials: Credentials, remote: Remote) -> str:
    """Return the user name that is sent with the token."""
    return credentials.user or urlsplit(remote.url).username or DEFAULT_TOKEN_USER


class CredentialFiles:
    """Hands a repository's ssh key, token or CA certificate to git without writing it to disk. Holds the in-memory files
    (memfds) and the git and ssh settings that point to them, until `close` is called.
    """

    def __init__(self, credentials: Credentials, remote: Remote) -> None:
        self._files = ExitStack()
        self.ssh = ""
        """Extra ssh arguments, as shell text."""
        self.variables: dict[str, str] = {}
        """Environment variables for git, which override the daemon's."""
        self.settings = ""
        """Extra lines for `.gitconfig`."""
        if credentials.ssh_key:
            key, hosts = self._file(f"{credentials.ssh_key.strip()}\n"), self._file(credentials.known_hosts)
            self.ssh = (
                f" -i {key} -o IdentitiesOnly=yes -o UserKnownHostsFile={hosts} -o GlobalKnownHostsFile=/dev/null"
                " -o UpdateHostKeys=no"
            )
        if credentials.token:
            parts = urlsplit(remote.url)
            user = token_user(credentials, remote)
            helper_output = self._file(f"username={user}\npassword={credentials.token}\n")
            origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"  # never send the token to a redirect target
            self.settings += (
                f'[credential "{origin}"]\n\thelper = "!f() {{ test \\"$1\\" != get || cat {helper_output}; }}; f"\n'
            )
        if credentials.authority:
            self.variables["GIT_SSL_CAINFO"] = self._file(credentials.authority)

    def close(self) -> None:
        self._files.close()

    def _file(self, text: str) -> str:
        """Write `text` to a file and return its path. Only this user can open it, and only until `close`."""
        if _has_memory_files():
            descriptor = memfd_create("stackd")
            path = f"/proc/{os.getpid()}/fd/{descriptor}"
        else:
            descriptor, path = tempfile.mkstemp(prefix="stackd-", dir="/tmp")  # a path that needs no quotes
            self._files.callback(os.unlink, path)
        self._files.callback(os.close, descriptor)
        os.fchmod(descriptor, 0o600)  # ssh rejects a key with wider permissions
        os.write(descriptor, text.encode())
        return path


def _has_memory_files() -> bool:
    """Return False on a laptop without Linux, where `launch` tests credentials. A daemon always has them."""
    return sys.platform == "linux"
