"""Imitates a Docker Compose project without Compose, by using the same labels, container names and network."""

from __future__ import annotations

from pathlib import Path

from tests.support.hosts.dockerd import PrivateDockerd

PROJECT = "shop"
_LABEL = "com.docker.compose."


class ComposeProject:
    """The Compose project `shop`, described by `compose.yaml` in `folder`."""

    def __init__(self, dockerd: PrivateDockerd, folder: Path) -> None:
        self._dockerd = dockerd
        self.folder = folder
        network = f"{_LABEL}network=default"
        dockerd.docker("network", "create", "--label", f"{_LABEL}project={PROJECT}", "--label", network, f"{PROJECT}_default")

    def run(self, service: str, image: str, *command: str, options: tuple[str, ...] = (), number: int = 1) -> str:
        """Start a container for a Compose service, and return its ID."""
        labels = {
            "project": PROJECT,
            "service": service,
            "container-number": str(number),
            "oneoff": "False",
            "project.working_dir": str(self.folder),
            "project.config_files": str(self.folder / "compose.yaml"),
        }
        told = [word for name, value in labels.items() for word in ("--label", f"{_LABEL}{name}={value}")]
        told += ["--name", f"{PROJECT}-{service}-{number}", "--network", f"{PROJECT}_default", "--network-alias", service]
        return self._dockerd.docker("run", "--detach", "--restart=unless-stopped", *told, *options, image, *command).strip()

    def down(self) -> None:
        """Remove the project's remaining containers and its network."""
        containers = self._dockerd.docker("ps", "-aq", "--filter", f"label={_LABEL}project={PROJECT}").split()
        if containers:
            self._dockerd.docker("rm", "--force", "--volumes", *containers)
        self._dockerd.docker("network", "rm", f"{PROJECT}_default")
