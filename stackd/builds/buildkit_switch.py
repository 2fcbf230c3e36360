"""Switches BuildKit on in an old Docker client, and recognizes the failures that this alone causes (design/builds). Blocks."""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.builds.docker import needs_buildx, run_docker

_BUILDKIT_NETWORKS = ("", "default", "none", "host")

_STEP = re.compile(r"#(\d+) (.*)")
_STEP_OUTPUT = re.compile(r"\d+\.\d+ ")
_NETWORK_FILE = re.compile(r"/etc/(hosts|resolv\.conf)(?![\w.])")
_FRONTEND_STEPS = ("resolve image config for ", "docker-image://")


def should_switch(environment: Mapping[str, str], network: str) -> bool:
    """Return True if Docker's client has BuildKit built in, but would take the classic builder. Raises StackdError.

    A newer client uses BuildKit whenever it has buildx, and a user's own choice stands.
    """
    if environment.get("DOCKER_BUILDKIT") or network not in _BUILDKIT_NETWORKS or needs_buildx(environment):
        return False
    # The engine's settings or an alias can choose BuildKit too. Only then does the client list its options.
    return "--secret" not in run_docker(environment, "build", "--help")


class BuildKitObstacles:
    """Reads BuildKit's plain output. `cause` is set once a step has failed for a reason that only BuildKit has."""

    def __init__(self) -> None:
        self.cause = ""
        self._suspected: dict[str, str] = {}

    def read_line(self, line: str) -> None:
        found = _STEP.fullmatch(line)
        if found is None:
            return
        step, text = found.groups()
        if text.startswith("ERROR"):
            self.cause = self.cause or self._suspected.get(step, "")
        elif text.startswith(_FRONTEND_STEPS):
            self._suspected[step] = "BuildKit cannot fetch the frontend in the Dockerfile's `# syntax` line"
        elif _STEP_OUTPUT.match(text) and "read-only file system" in text.lower() and (file := _NETWORK_FILE.search(text)):
            self._suspected[step] = f"BuildKit makes {file[0]} read-only"
