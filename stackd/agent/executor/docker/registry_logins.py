"""Passes the cluster's registry logins to Docker: credentials go with each pull, and private CAs into `certs.d`."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from stackd.images.logins import RegistryLogin, RegistryLogins
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

CERTIFICATES = Path("/etc/docker/certs.d")
"""The directory from which Docker reads registry CA certificates at each pull."""


class DockerLogins(RegistryLogins):
    """The cluster's registry credentials and CA certificates, for one Docker Engine. `owner` is this daemon's ID, which goes
    into the names of its files in `certs.d` to keep them apart from others.
    """

    def __init__(self, owner: str, certificates: Path = CERTIFICATES) -> None:
        super().__init__()
        self._certificates = certificates
        self._file = f"stackd-{owner}.crt"
        self._for_tasks: tuple[RegistryLogin, ...] = ()
        self._for_build: tuple[RegistryLogin, ...] = ()

    def replace_all(self, logins: tuple[RegistryLogin, ...]) -> None:
        super().replace_all(logins)
        self._for_tasks = logins
        self._install_certificates()

    @contextmanager
    def also_trusting(self, logins: tuple[RegistryLogin, ...]) -> Iterator[None]:
        """Install the CA certificates of a build's logins during the block."""
        self._for_build = logins
        self._install_certificates()
        try:
            yield
        finally:
            self._for_build = ()
            self._install_certificates()

    def _install_certificates(self) -> None:
        trusted = {login.registry: login.authority for login in (*self._for_build, *self._for_tasks) if login.authority}
        try:
            for file in self._certificates.glob(f"*/{self._file}"):
                if file.parent.name not in trusted:
                    file.unlink()
            for registry, certificate in trusted.items():
                _write(self._certificates / registry / self._file, certificate)
        except OSError as error:
            log.warning("failed to install registry CA certificates for Docker: error=%s", error)

    def credentials(self, image: str) -> Mapping[str, str] | None:
        """Return the credentials for an image in docker-py's format, or None if the cluster has no login for its registry."""
        return docker_credentials(self.find(image))


def docker_credentials(login: RegistryLogin | None) -> Mapping[str, str] | None:
    """Convert a login to docker-py's format, or return None if it has no credentials."""
    if login is None or not (login.user or login.token):
        return None
    return {"IdentityToken": login.token} if login.token else {"username": login.user, "password": login.password}


def _write(path: Path, text: str) -> None:
    """Write the file atomically if its content has changed, because Docker may read it at any time."""
    if path.exists() and path.read_text() == text:
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, text.encode())
