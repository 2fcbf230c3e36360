"""Helpers that `test_secret_leaks.py` shares with other tests."""

from __future__ import annotations

import secrets
import subprocess
from pathlib import Path


class Secret:
    """A random secret value that cannot occur anywhere by chance."""

    def __init__(self) -> None:
        self.text = f"s3cr3t-{secrets.token_hex(12)}"


def files_with(text: str, *places: Path) -> list[str]:
    """Return the files under the given paths that contain `text`."""
    found = subprocess.run(
        ["grep", "--recursive", "--files-with-matches", "--text", "--fixed-strings", "--devices=skip", "-e", text, *places],
        capture_output=True,
        text=True,
        check=False,
    )
    return found.stdout.splitlines()
