"""Where a system keeps the root certificates that its programs trust, and how it takes in another one."""

from __future__ import annotations

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from stackd.base.errors import Refused, StackdError

_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class TrustStore:
    """Roots are files in `folder`; `command` has the system read them."""

    folder: Path
    command: tuple[str, ...]

    def add(self, name: str, pem: bytes) -> Path:
        """Trust a root from now on; its file. Raises StackdError."""
        path = self.folder / f"{name}.crt"
        try:
            path.write_bytes(pem)
        except OSError as error:
            raise _denied(path, error) from error
        self._read()
        return path

    def remove(self, name: str) -> bool:
        """Trust it no longer; whether it was there. Raises StackdError."""
        path = self.folder / f"{name}.crt"
        try:
            path.unlink()
        except FileNotFoundError:
            return False
        except OSError as error:
            raise _denied(path, error) from error
        self._read()
        return True

    def _read(self) -> None:
        try:
            subprocess.run(self.command, check=True, capture_output=True, text=True, timeout=_SECONDS)
        except (OSError, subprocess.SubprocessError) as error:
            said = (getattr(error, "stderr", "") or str(error)).strip().splitlines()[-1]
            raise StackdError("trust.store", f"`{' '.join(self.command)}` failed: {said}") from error


def find_store(root: Path = Path("/")) -> TrustStore | None:
    """That of this system: of Debian and what takes after it, of Fedora and its family; None for others."""
    for folder, program, *options in (
        ("usr/local/share/ca-certificates", "update-ca-certificates"),
        ("etc/pki/ca-trust/source/anchors", "update-ca-trust", "extract"),
    ):
        found = shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
        if found is not None and (root / folder).is_dir():
            return TrustStore(root / folder, (found, *options))
    return None


def _denied(path: Path, error: OSError) -> StackdError:
    hint = "be root (sudo), or have the root printed: `stackd trust --print`"
    return Refused("trust.denied", f"{path} can't be changed: {(error.strerror or str(error)).lower()}", hint=hint)
