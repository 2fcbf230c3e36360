"""Containers as Docker Compose makes them, without Compose: what counts are its labels, its names and its network."""

from __future__ import annotations

from pathlib import Path

from tests.support.hosts.dockerd import PrivateDockerd

PROJECT = "shop"
_LABEL = "com.docker.compose."


class ComposeProject:
    """The project `shop` in `folder`, which `compose.yaml` describes."""

    def __init__(self, dockerd: PrivateDockerd, folder: Path) -> None:
        self._dockerd = dockerd
        self.folder = folder
        network = f"{_LABEL}network=default"
        dockerd.docker("network", "create", "--label", f"{_LABEL}project={PROJECT}", "--label", network, f"{PROJECT}_default")

    def run(self, service: str, image: str, *command: str, options: tuple[str, ...] = (), number: int = 1) -> str:
        """Start a container of a service; its id."""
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
        """Remove what is left of it."""
        containers = self._dockerd.docker("ps", "-aq", "--filter", f"label={_LABEL}project={PROJECT}").split()
        if containers:
            self._dockerd.docker("rm", "--force", "--volumes", *containers)
        self._dockerd.docker("network", "rm", f"{PROJECT}_default")
