"""Adds and removes root certificates in the operating system's trust store."""

from __future__ import annotations

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from stackd.base.errors import Refused, StackdError

_TIMEOUT_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class TrustStore:
    """A system trust store: `folder` holds the root certificates, and `command` reloads them."""

    folder: Path
    command: tuple[str, ...]

    def add(self, name: str, pem: bytes) -> Path:
        """Add a root certificate to the trust store and return its path. Raises StackdError."""
        path = self.folder / f"{name}.crt"
        try:
            path.write_bytes(pem)
        except OSError as error:
            raise _write_error(path, error) from error
        self._reload()
        return path

    def remove(self, name: str) -> bool:
        """Remove a root certificate from the trust store, and return True if it was present. Raises StackdError."""
        path = self.folder / f"{name}.crt"
        try:
            path.unlink()
        except FileNotFoundError:
            return False
        except OSError as error:
            raise _write_error(path, error) from error
        self._reload()
        return True

    def _reload(self) -> None:
        try:
            subprocess.run(self.command, check=True, capture_output=True, text=True, timeout=_TIMEOUT_SECONDS)
        except (OSError, subprocess.SubprocessError) as error:
            last_line = (getattr(error, "stderr", "") or str(error)).strip().splitlines()[-1]
            raise StackdError("trust.store", f"`{' '.join(self.command)}` failed: {last_line}") from error


def find_store(root: Path = Path("/")) -> TrustStore | None:
    """Return the system trust store on Debian- and Fedora-based distributions, or None on others."""
    for folder, program, *options in (
        ("usr/local/share/ca-certificates", "update-ca-certificates"),
        ("etc/pki/ca-trust/source/anchors", "update-ca-trust", "extract"),
    ):
        found = shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
        if found is not None and (root / folder).is_dir():
            return TrustStore(root / folder, (found, *options))
    return None


def _write_error(path: Path, error: OSError) -> StackdError:
    hint = "run the command with sudo, or run `stackd trust --print` to print the certificate"
    return Refused("trust.denied", f"cannot modify {path}: {(error.strerror or str(error)).lower()}", hint=hint)
