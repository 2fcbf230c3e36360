"""How this node proves itself to registries, and them to it: by the cluster's login, else by what `docker login` and Docker's
own settings have left on it.

Files are read anew at each pull, so that a password that was changed counts at once.
"""

from __future__ import annotations

import base64
import os
import re
import ssl
import subprocess
from dataclasses import dataclass
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.images.logins import RegistryLogin, registry_named
from stackd.images.reference import EVERYBODYS

_OLD_ADDRESS = f"https://index.{EVERYBODYS}/v1/"
"""Under which `docker login` remembers who somebody is in everybody's registry."""

_TOKEN_USER = "<token>"
_HELPER = re.compile(r"[\w.-]+")
_HELPER_SECONDS = 30.0
_SYSTEM_CERTIFICATES = Path("/etc/docker/certs.d")


@dataclass(frozen=True, slots=True)
class Login:
    """Who to be in a registry: a user with a secret, or whoever a token stands for. `trouble` is why that couldn't be found
    out; much can be pulled by anybody."""

    user: str = ""
    secret: str = ""
    token: str = ""
    trouble: str = ""

    @property
    def basic(self) -> str:
        """The header for it; "" for nobody."""
        return "Basic " + base64.b64encode(f"{self.user}:{self.secret}".encode()).decode() if self.user else ""


class _Entry(msgspec.Struct):
    auth: str = ""
    username: str = ""
    password: str = ""
    identitytoken: str = ""


class _Config(msgspec.Struct, rename="camel"):
    auths: dict[str, _Entry] = {}
    cred_helpers: dict[str, str] = {}
    creds_store: str = ""


class _Told(msgspec.Struct, rename="pascal"):
    """A helper's answer."""

    username: str = ""
    secret: str = ""


def config_folder() -> Path:
    """Where `docker login` of this process's user writes."""
    return Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker")


def login_for(registry: str, folder: Path, given: RegistryLogin | None = None) -> Login:
    """The cluster's login if it has `given` one, else what the folder's config.json says, or the program that it names."""
    if given is not None and (given.user or given.token):
        return Login(given.user, given.password, given.token)
    try:
        config = msgspec.json.decode((folder / "config.json").read_bytes(), type=_Config)
        helpers = {registry_named(address): helper for address, helper in config.cred_helpers.items()}
        if (helper := helpers.get(registry, config.creds_store)) and (told := _ask(helper, registry)) is not None:
            return told
        entry = next((entry for address, entry in config.auths.items() if registry_named(address) == registry), _Entry())
        user, _, secret = base64.b64decode(entry.auth).decode().partition(":")
    except FileNotFoundError:
        return Login()
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:  # a file or an answer that isn't what it should be
        return Login(trouble=f"no credentials for {registry}: {error}")
    return Login(user or entry.username, secret or entry.password, entry.identitytoken)


def _ask(helper: str, registry: str) -> Login | None:
    """What a program that keeps secrets says; None if it knows none for the registry."""
    if not _HELPER.fullmatch(helper):
        raise ValueError(f"{helper} can't be the name of a helper")
    address = _OLD_ADDRESS if registry == EVERYBODYS else registry
    command = [f"docker-credential-{helper}", "get"]
    try:
        asked = subprocess.run(command, input=address.encode(), capture_output=True, timeout=_HELPER_SECONDS, check=False)
    except FileNotFoundError:
        raise ValueError(f"{command[0]} isn't installed") from None
    if asked.returncode:
        return None
    told = msgspec.json.decode(asked.stdout, type=_Told)
    return Login(token=told.secret) if told.username == _TOKEN_USER else Login(told.username, told.secret)


def trust_for(registry: str, folder: Path, authority: str = "") -> ssl.SSLContext:
    """The authorities that the system trusts, the one that the cluster's login names, and those that Docker's folder of the
    registry adds (`certs.d/HOST:PORT/ca.crt`); a certificate of this node's own where one lies there. Raises
    StackdError("image.registry.certificate")."""
    trust = ssl.create_default_context()
    if authority:
        trust.load_verify_locations(cadata=authority)
    for certificates in (_SYSTEM_CERTIFICATES / registry, folder / "certs.d" / registry):
        if not certificates.is_dir():
            continue
        try:
            for file in sorted(certificates.glob("*.crt")):
                trust.load_verify_locations(file)
            for file in sorted(certificates.glob("*.cert")):
                trust.load_cert_chain(file, file.with_suffix(".key"))
        except (OSError, ssl.SSLError) as error:
            text = f"the certificates in {certificates} can't be used: {error}"
            raise StackdError("image.registry.certificate", text) from error
    return trust
