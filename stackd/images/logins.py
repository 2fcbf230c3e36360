"""Logins to registries that the cluster keeps, for every node that pulls there: what people give, and what managers hand to
nodes. A node has them in memory alone."""

from __future__ import annotations

import re
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.base.records import Record
from stackd.images.reference import EVERYBODYS, place_of

MAX_BYTES = 64 * 1024
"""Of a password, a token or a certificate. Tokens of clouds have a few KiB, a bundle of private roots too."""

_HOST = re.compile(r"(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9A-Fa-f:]+\])(?::[0-9]{1,5})?")


class RegistryLogin(Record):
    """Who to be in a registry: a user with a password, or whoever an identity `token` stands for. `authority` is the root
    certificate of a private one (PEM). Each is "" if there is none. Its repr shows nothing."""

    registry: str
    user: str = ""
    password: str = ""
    token: str = ""
    authority: str = ""

    def __repr__(self) -> str:
        return f"RegistryLogin({self.registry}: {', '.join(self.parts)})"

    @property
    def parts(self) -> tuple[str, ...]:
        """What there is, in words for people."""
        named = {"password": self.password, "token": self.token, "CA certificate": self.authority}
        return tuple(name for name, value in named.items() if value)


class Logins:
    """Those that managers have last given to this node."""

    def __init__(self) -> None:
        self._known: dict[str, RegistryLogin] = {}

    def heed(self, given: tuple[RegistryLogin, ...]) -> None:
        """These are all that the node needs now."""
        self._known = {one.registry: one for one in given}

    def find(self, image: str) -> RegistryLogin | None:
        """The one for the registry of an image."""
        return self._known.get(registry_of(image))


@lru_cache(4096)
def registry_of(image: str) -> str:
    """The registry that an image is pulled from; "" for what is no name of an image."""
    try:
        return place_of(image).registry
    except StackdError:
        return ""


def registry_named(text: str) -> str:
    """A registry as people type it, with or without a scheme and a path, as names of images have it."""
    host = text.partition("://")[2] or text
    host = host.partition("/")[0]
    return EVERYBODYS if host.endswith(f".{EVERYBODYS}") else host


def check_login(login: RegistryLogin) -> None:
    """Raise StackdError `registry.*` for what can't be a login."""
    if not _HOST.fullmatch(login.registry):
        raise StackdError("registry.name.bad", f'"{login.registry}" is no registry', hint="name it as HOST or HOST:PORT")
    if not login.parts:
        raise _bad("there is nothing in it", "give a password, a token or a CA certificate")
    if bool(login.user) != bool(login.password):
        raise _bad("a user name and a password go together", "give both")
    if login.password and login.token:
        raise _bad("it has a password and a token", "give one of them")
    if ":" in login.user:
        raise _bad("a user name has no colon", "the password goes apart")
    if not (login.user + login.password + login.token).isprintable():
        raise _bad("a password or token has one line", "pipe in the password and nothing else")
    if any(len(part) > MAX_BYTES for part in (login.password, login.token, login.authority)):
        raise _bad(f"a part has more than {MAX_BYTES >> 10} KiB", "name the file that holds just the password or certificate")
    if login.authority:
        import ssl  # nodes that only hear of logins don't need it

        try:
            ssl.create_default_context(cadata=login.authority)
        except (ssl.SSLError, ValueError) as error:
            raise _bad("the CA certificate can't be read", "it begins with -----BEGIN CERTIFICATE-----") from error


def _bad(message: str, hint: str) -> StackdError:
    return StackdError("registry.login.bad", f"this can't be a login: {message}", hint=hint)
