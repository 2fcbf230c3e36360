"""Lookup of the credentials and CA certificates for an image registry: those stored in the cluster by `stackd registry login`
if there are any, otherwise those in the node's Docker configuration.

Files are read again for each pull, so a changed password takes effect immediately.
"""

from __future__ import annotations

import base64
import os
import re
import ssl
import subprocess
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.images.logins import RegistryLogin, normalize_registry
from stackd.images.reference import DEFAULT_REGISTRY
from stackd.util.http import tls_context

_DOCKER_HUB_AUTH_KEY = f"https://index.{DEFAULT_REGISTRY}/v1/"
"""Address under which `docker login` stores Docker Hub credentials."""

_TOKEN_USER = "<token>"
_HELPER = re.compile(r"[\w.-]+")
_HELPER_SECONDS = 30.0
_HELPER_ERROR_LENGTH = 400
_NOT_FOUND = b"credentials not found in native keychain"
_SYSTEM_CERTIFICATES = Path("/etc/docker/certs.d")


@dataclass(frozen=True, slots=True)
class RegistryCredentials:
    """Registry credentials: a user and password, or an identity token. `error` says why the lookup failed; the pull is then
    tried with the login in config.json, or anonymously.
    """

    user: str = ""
    secret: str = ""
    token: str = ""
    error: str = ""

    @property
    def basic(self) -> str:
        """Return the Basic `Authorization` header value, or "" if there is no user."""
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


class _HelperOutput(msgspec.Struct, rename="pascal"):
    """Output of a Docker credential helper."""

    username: str = ""
    secret: str = ""


def docker_config_dir() -> Path:
    """Return the Docker configuration directory of the current user."""
    return Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker")


def describe_refusal(registry: str, folder: Path) -> str:
    """Say that a registry has refused the login which the Docker configuration in `folder` provides."""
    return f"{registry} refused the `docker login` of {folder / 'config.json'}"


def find_credentials(registry: str, folder: Path, cluster_login: RegistryLogin | None = None) -> RegistryCredentials:
    """Return the credentials for an image registry. Prefer `cluster_login`, which `stackd registry login` stored for all nodes;
    otherwise use Docker's config.json in `folder` or the credential helper that it names.
    """
    if cluster_login is not None and cluster_login.has_credentials:
        return RegistryCredentials(cluster_login.user, cluster_login.password, cluster_login.token)
    failure = ""
    try:
        config = msgspec.json.decode((folder / "config.json").read_bytes(), type=_Config)
        helpers = {normalize_registry(address): helper for address, helper in config.cred_helpers.items()}
        if (helper := helpers.get(registry, config.creds_store)) and (found := _query_helper(helper, registry)) is not None:
            if not found.error:
                return found
            failure = f"no credentials for {registry}: {found.error}"
        entry = next((entry for address, entry in config.auths.items() if normalize_registry(address) == registry), _Entry())
        user, _, secret = base64.b64decode(entry.auth).decode().partition(":")
    except FileNotFoundError:
        return RegistryCredentials()
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:  # unreadable config or bad helper output
        return RegistryCredentials(error=f"no credentials for {registry}: {error}")
    return RegistryCredentials(user or entry.username, secret or entry.password, entry.identitytoken, failure)


def _query_helper(helper: str, registry: str) -> RegistryCredentials | None:
    """Query a Docker credential helper. Return None if it has no credentials for the registry."""
    if not _HELPER.fullmatch(helper):
        raise ValueError(f"invalid credential helper name: {helper}")
    address = _DOCKER_HUB_AUTH_KEY if registry == DEFAULT_REGISTRY else registry
    command = [f"docker-credential-{helper}", "get"]
    try:
        result = subprocess.run(command, input=address.encode(), capture_output=True, timeout=_HELPER_SECONDS, check=False)
    except FileNotFoundError:
        raise ValueError(f"{command[0]} isn't installed") from None
    if result.returncode:
        if _NOT_FOUND in result.stdout and not result.stderr.strip():
            return None
        # The protocol puts errors on stdout, but the helpers of cloud registries explain them on stderr.
        output = result.stderr.strip() or result.stdout.partition(b"{")[0]  # JSON may contain the secret
        reason = " ".join(output.decode(errors="replace").split())[:_HELPER_ERROR_LENGTH]
        return RegistryCredentials(error=f"{command[0]} failed: {reason or f'exit status {result.returncode}'}")
    credentials = msgspec.json.decode(result.stdout, type=_HelperOutput)
    return (
        RegistryCredentials(token=credentials.secret)
        if credentials.username == _TOKEN_USER
        else RegistryCredentials(credentials.username, credentials.secret)
    )


def registry_tls_context(registry: str, folder: Path, ca_pem: str = "", *, is_insecure: bool = False) -> ssl.SSLContext:
    """Return the TLS context for connecting to an image registry. It may be shared, so it must not be changed.

    It trusts the system CAs, `ca_pem` and Docker's `certs.d/HOST:PORT/*.crt`, and uses any client certificate in that
    directory. Raises StackdError("image.registry.certificate").
    """
    folders = [path for path in (_SYSTEM_CERTIFICATES / registry, folder / "certs.d" / registry) if path.is_dir()]
    if not (ca_pem or folders):
        return _shared_context(_system_ca_version(), is_insecure=is_insecure)
    context = _new_context(ca_pem, is_insecure=is_insecure)
    for certificates in folders:
        try:
            for file in sorted(certificates.glob("*.crt")):
                context.load_verify_locations(file)
            for file in sorted(certificates.glob("*.cert")):
                context.load_cert_chain(file, file.with_suffix(".key"))
        except (OSError, ssl.SSLError) as error:
            text = f"cannot load the certificates in {certificates}: {error}"
            raise StackdError("image.registry.certificate", text) from error
    return context


def _new_context(ca_pem: str, *, is_insecure: bool) -> ssl.SSLContext:
    context = tls_context(ca_pem)
    if is_insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


@lru_cache(2)
def _shared_context(_ca_version: object, *, is_insecure: bool) -> ssl.SSLContext:
    """Return a context with only the system CAs. Parsing them costs many times as much CPU as the lookup of a tag."""
    return _new_context("", is_insecure=is_insecure)


def _system_ca_version() -> object:
    """Return a value that changes when a system CA is added or removed."""
    paths = ssl.get_default_verify_paths()
    return tuple((path, Path(path).stat().st_mtime_ns) for path in (paths.cafile, paths.capath) if path)
