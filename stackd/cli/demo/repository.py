"""The demo's git repository: a checkout with the shop's stack, and the bare repository that the node follows."""

from __future__ import annotations

import os
import subprocess
from importlib.resources import files
from pathlib import Path

from stackd.base.errors import StackdError

DEFAULT_PORT = 8080

_SETTINGS = {"user.name": "demo", "user.email": "demo@example.org", "commit.gpgSign": "false"}
"""Stored in the checkout, so that the user's own commits need no setup either."""


class Repository:
    """A repository in `workspace` that doesn't depend on the user's git settings."""

    def __init__(self, workspace: Path) -> None:
        self.checkout = workspace / "ops"
        self.origin = workspace / "ops.git"

    def create(self, port: int) -> None:
        """Push the first commit, in which the shop publishes `port`."""
        self.checkout.mkdir()
        self._git("init", "--bare", str(self.origin))
        self._git("--git-dir", str(self.origin), "symbolic-ref", "HEAD", "refs/heads/main")
        self._git("clone", str(self.origin), ".")
        self._git("symbolic-ref", "HEAD", "refs/heads/main")
        for name, value in _SETTINGS.items():
            self._git("config", name, value)
        for file in (files("stackd.cli.demo") / "stacks").iterdir():
            (self.checkout / file.name).write_bytes(file.read_bytes())
        self.edit_shop(str(DEFAULT_PORT), str(port))
        self.push("Add the shop")

    def edit_shop(self, old: str, new: str) -> None:
        file = self.checkout / "shop.yaml"
        file.write_bytes(file.read_bytes().replace(old.encode(), new.encode()))

    def push(self, subject: str) -> None:
        """Commit all changes, and push them."""
        self._git("add", "--all", "--force")
        self._git("commit", "--message", subject)
        self._git("push", "--set-upstream", "origin", "main")

    def _git(self, *arguments: str) -> None:
        environment = {"PATH": os.environ.get("PATH", os.defpath), "GIT_CONFIG_NOSYSTEM": "1"}
        done = subprocess.run(
            ["git", *arguments], cwd=self.checkout, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
        if done.returncode:
            raise StackdError("demo.failed", f"`git {arguments[0]}` failed: {done.stderr.decode(errors='replace').strip()}")
