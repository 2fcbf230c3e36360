"""Cluster-wide registry logins. Managers send them to the nodes that pull from a registry, which keep them only in memory."""

from __future__ import annotations

import re
import ssl
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.base.records import Record
from stackd.images.reference import DEFAULT_REGISTRY, parse_reference

MAX_BYTES = 64 * 1024
"""Maximum size of a password, token or CA certificate, in bytes. Cloud tokens and CA bundles take a few KiB."""

_HOST = re.compile(r"(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9A-Fa-f:]+\])(?::[0-9]{1,5})?")

_API_PATHS = ("", "v1", "v2")
"""The paths in a registry's own address, as in Docker's `https://index.docker.io/v1/`."""


class RegistryLogin(Record):
    """A registry login: a user and password, or an identity `token`. `authority` is the PEM CA certificate of a private
    registry. Unset fields are "", and `repr` omits the values.
    """

    registry: str
    user: str = ""
    password: str = ""
    token: str = ""
    authority: str = ""

    def __repr__(self) -> str:
        return f"RegistryLogin({self.registry}: {', '.join(self.parts)})"

    @property
    def has_credentials(self) -> bool:
        """Return False for a login that only has a CA certificate."""
        return bool(self.user or self.token)

    @property
    def parts(self) -> tuple[str, ...]:
        """Return labels, such as "password" or "token", for the kinds of credentials that this registry login has, without
        their values.
        """
        named = {"password": self.password, "token": self.token, "CA certificate": self.authority}
        return tuple(name for name, value in named.items() if value)


class RegistryLogins:
    """In-memory copy of the image registry credentials that this node last received from a manager."""

    def __init__(self) -> None:
        self._by_registry: dict[str, RegistryLogin] = {}

    def replace_all(self, logins: tuple[RegistryLogin, ...]) -> None:
        """Replace the image registry credentials that this node holds with the complete list that a manager sent."""
        self._by_registry = {one.registry: one for one in logins}

    def find(self, image: str) -> RegistryLogin | None:
        """Return the login for an image's registry, or None."""
        return self._by_registry.get(registry_of(image))


@lru_cache(4096)
def registry_of(image: str) -> str:
    """Return the registry that an image is pulled from, or "" if the image name is invalid."""
    try:
        return parse_reference(image).registry
    except StackdError:
        return ""


def normalize_registry(text: str) -> str:
    """Normalize a registry address, with optional scheme and path, to the form used in image names."""
    host = text.partition("://")[2] or text
    host = host.partition("/")[0]
    return DEFAULT_REGISTRY if host.endswith(f".{DEFAULT_REGISTRY}") else host


def check_no_path(text: str) -> None:
    """Raise StackdError if an address names a part of a registry, because its login would apply to all of it."""
    path = (text.partition("://")[2] or text).partition("/")[2]
    if path.strip("/") not in _API_PATHS:
        registry = normalize_registry(text)
        raise StackdError(
            "registry.name.bad",
            f'invalid registry name "{text}": the cluster has one login for all of {registry}',
            hint=f"write {registry} without a path, and use an account that can pull all your images from it",
        )


def check_login(login: RegistryLogin) -> None:
    """Check that an image registry login has a valid host name and well-formed credentials, without contacting the registry.
    Raises StackdError `registry.*`.
    """
    if not _HOST.fullmatch(login.registry):
        raise StackdError(
            "registry.name.bad", f'invalid registry name "{login.registry}"', hint="use the form HOST or HOST:PORT"
        )
    if not login.parts:
        raise _invalid_login("no credentials given", "specify a password, a token or a CA certificate")
    if bool(login.user) != bool(login.password):
        raise _invalid_login("a user name and a password must be given together", "specify both the user name and the password")
    if login.password and login.token:
        raise _invalid_login("a password and a token are mutually exclusive", "specify either a password or a token")
    if ":" in login.user:
        raise _invalid_login("the user name must not contain a colon", "pass the password separately from the user name")
    if not (login.user + login.password + login.token).isprintable():
        raise _invalid_login("the password or token must be a single line", "pipe in the password and nothing else")
    if any(len(part) > MAX_BYTES for part in (login.password, login.token, login.authority)):
        raise _invalid_login(
            f"a credential exceeds {MAX_BYTES >> 10} KiB", "specify a file that contains only the password or certificate"
        )
    if login.authority:
        try:
            ssl.create_default_context(cadata=login.authority)
        except (ssl.SSLError, ValueError) as error:
            raise _invalid_login(
                "cannot parse the CA certificate", "use a PEM file that starts with -----BEGIN CERTIFICATE-----"
            ) from error


def _invalid_login(message: str, hint: str) -> StackdError:
    return StackdError("registry.login.bad", f"invalid registry login: {message}", hint=hint)
