"""Asks Docker through its own command, which knows the person's contexts, certificates and SSH hosts. Only reads.

The library that the daemon uses (`agent.executor.docker.engine.client`) knows none of these, and takes longer to load than all that is
asked here.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from stackd.base.errors import NotFound, StackdError

LONGEST_SECONDS = 60
AT_ONCE = 200
"""How many objects are asked for in one call: command lines have a limit."""

_GONE = re.compile(r"no such|not found", re.IGNORECASE)


class Docker:
    """The engine that `docker` reaches, or the one at `address`."""

    def __init__(self, environment: Mapping[str, str], address: str = "") -> None:
        self._environment = dict(environment)
        self._command = ["docker", *(("--host", address) if address else ())]

    def lines(self, *words: str) -> list[str]:
        """What a command prints. Raises StackdError where it fails, in Docker's words."""
        done = self._run(words)
        if done.returncode:
            raise _failed(done.stderr)
        return done.stdout.decode(errors="replace").splitlines()

    def content(self, *words: str) -> bytes | None:
        """What a command prints, as it is; None where it fails."""
        done = self._run(words)
        return None if done.returncode else done.stdout

    def record(self, *words: str) -> Any:
        """The JSON that a command prints with a format that gives one line."""
        return json.loads("\n".join(self.lines(*words)) or "null")

    def inspect(self, kind: str, names: Sequence[str]) -> list[Any]:
        """Everything about these objects. What has gone since they were listed is left out."""
        return [found for start in range(0, len(names), AT_ONCE) for found in self._some(kind, names[start : start + AT_ONCE])]

    def _some(self, kind: str, names: Sequence[str]) -> Iterator[Any]:
        done = self._run((kind, "inspect", *names))
        if done.returncode and not all(map(_GONE.search, filter(None, done.stderr.decode(errors="replace").splitlines()))):
            raise _failed(done.stderr)
        yield from json.loads(done.stdout or "[]")

    def _run(self, words: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
        try:
            return subprocess.run(
                [*self._command, *words],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                check=False,
                timeout=LONGEST_SECONDS,
                env=self._environment,
            )
        except FileNotFoundError:
            hint = "type this where `docker service ls` works; its package is docker-ce-cli or docker.io"
            raise NotFound("cli.docker.missing", "there is no docker command here", hint=hint) from None
        except subprocess.TimeoutExpired:
            raise StackdError("cli.docker.failed", f"Docker didn't answer for {LONGEST_SECONDS} s") from None


def _failed(stderr: bytes) -> StackdError:
    words = " ".join(stderr.decode(errors="replace").split())
    hint = None
    if "not a swarm manager" in words:
        hint = "type this on a manager, or name one with --docker-host"
    elif "connect to the Docker daemon" in words or "permission denied" in words:
        hint = "`docker ps` has to work here; --docker-host names another engine"
    return StackdError("cli.docker.failed", words or "docker failed without a word", hint=hint)
