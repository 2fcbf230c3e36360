"""The Docker client with which a test's builder runs BuildKit."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from tests.support.hosts.dockerd import PATH


def build_client(home: Path) -> dict[str, str]:
    """Return the variables that select the client and plugins which came with the tested dockerd. Others may lack buildx."""
    usr = Path(shutil.which("dockerd", path=PATH) or "dockerd").resolve().parents[1]
    folder = home / "docker-client"
    folder.mkdir()
    (folder / "docker").symlink_to(usr / "bin/docker")
    (folder / "cli-plugins").symlink_to(usr / "libexec/docker/cli-plugins")
    return {"PATH": f"{folder}{os.pathsep}{PATH}", "DOCKER_CONFIG": str(folder)}
