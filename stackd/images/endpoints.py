"""The servers from which a registry's images are pulled: its mirrors, then the registry itself.

Mirrors and insecure registries are set in Docker's `daemon.json`, also on hosts without Docker, so that one setting serves both
executors. The file is read again for each pull.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from stackd.base.errors import StackdError
from stackd.images.reference import DEFAULT_REGISTRY

DAEMON_CONFIG = Path("/etc/docker/daemon.json")

_API_HOSTS = {DEFAULT_REGISTRY: f"registry-1.{DEFAULT_REGISTRY}"}
"""Host names to connect to for registries whose API is not served at the name used in image references, such as Docker Hub."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A server of the registry API. `name` selects its credentials and certificates, and `url` is what precedes `/v2/`.

    An insecure endpoint may have any certificate, or speak plain HTTP.
    """

    name: str
    url: str
    is_insecure: bool = False


class _DaemonConfig(msgspec.Struct, rename="kebab"):
    registry_mirrors: tuple[str, ...] | None = None
    insecure_registries: tuple[str, ...] | None = None


def endpoints_of(registry: str, folder: Path) -> tuple[Endpoint, ...]:
    """Return the servers to try for a registry, in order; the last is the registry itself. As in Docker, only Docker Hub has
    mirrors. `folder` is the user's Docker configuration directory. Raises StackdError("image.registry.config").
    """
    configs = [_read_config(path) for path in (DAEMON_CONFIG, folder / "daemon.json")]
    insecure = [entry for config in configs for entry in config.insecure_registries or ()]
    mirrors = [url for config in configs for url in config.registry_mirrors or ()] if registry == DEFAULT_REGISTRY else []
    named = [(urlsplit(url).netloc, url.rstrip("/").removesuffix("/v2")) for url in dict.fromkeys(mirrors)]
    named.append((registry, f"https://{_API_HOSTS.get(registry, registry)}"))
    return tuple(Endpoint(name, url, _is_listed(name, insecure)) for name, url in named)


def is_loopback(host: str) -> bool:
    """Return True if `host` (HOST[:PORT]) is a loopback address or localhost."""
    name = urlsplit(f"//{host}").hostname or ""
    try:
        return ipaddress.ip_address(name).is_loopback
    except ValueError:
        return name == "localhost"


def _read_config(path: Path) -> _DaemonConfig:
    try:
        config = msgspec.json.decode(path.read_bytes().removeprefix(b"\xef\xbb\xbf").strip() or b"{}", type=_DaemonConfig)
        for url in config.registry_mirrors or ():
            if (parts := urlsplit(url)).scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
                raise ValueError("each of registry-mirrors must be an http or https URL without credentials")
    except FileNotFoundError, NotADirectoryError, PermissionError:  # the system's file may be for root only
        return _DaemonConfig()
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise StackdError("image.registry.config", f"cannot read {path}: {error}", hint="correct the file") from error
    return config


def _is_listed(host: str, entries: Iterable[str]) -> bool:
    """Return True if `insecure-registries` has this HOST[:PORT], or a subnet that contains one of its addresses."""
    subnets = []
    for entry in entries:
        entry = entry.removeprefix("https://").removeprefix("http://").rstrip("/")
        if entry == host:
            return True
        try:
            subnets += [ipaddress.ip_network(entry, strict=False)] if "/" in entry else []
        except ValueError:
            continue  # names another registry, with a path
    if not subnets:
        return False
    try:
        found = socket.getaddrinfo(urlsplit(f"//{host}").hostname, None)
    except OSError:
        return False
    return any(ipaddress.ip_address(address[0]) in subnet for *_, address in found for subnet in subnets)
