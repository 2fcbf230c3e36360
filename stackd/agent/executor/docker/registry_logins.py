"""The cluster's logins to registries as an engine takes them: a password goes with each pull, and the certificate of a private
authority lies where the engine looks for it."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path

from stackd.images.logins import Logins, RegistryLogin
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

CERTIFICATES = Path("/etc/docker/certs.d")
"""Where an engine reads certificates, at each pull."""


class EngineLogins(Logins):
    """Those for one engine. `owner` tells our files from those of people and of other daemons."""

    def __init__(self, owner: str, certificates: Path = CERTIFICATES) -> None:
        super().__init__()
        self._certificates = certificates
        self._file = f"stackd-{owner}.crt"

    def heed(self, given: tuple[RegistryLogin, ...]) -> None:
        super().heed(given)
        trusted = {one.registry: one.authority for one in given if one.authority}
        try:
            for file in self._certificates.glob(f"*/{self._file}"):
                if file.parent.name not in trusted:
                    file.unlink()
            for registry, authority in trusted.items():
                _write(self._certificates / registry / self._file, authority)
        except OSError as error:
            log.warning("the engine isn't given certificates of registries: error=%s", error)

    def credentials(self, image: str) -> Mapping[str, str] | None:
        """What to log in with for an image, in docker-py's words; None if the cluster says nothing."""
        login = self.find(image)
        if login is None or not (login.user or login.token):
            return None
        return {"IdentityToken": login.token} if login.token else {"username": login.user, "password": login.password}


def _write(path: Path, text: str) -> None:
    """In one step: the engine may read at any moment."""
    if path.exists() and path.read_text() == text:
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, text.encode())
