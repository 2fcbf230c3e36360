"""Runs the `docker` CLI, which supports the user's Docker contexts, certificates and SSH hosts.

The daemon's client library (`agent.executor.docker.engine.client`) supports none of these, and takes longer to import than
these commands take to run.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from itertools import batched
from typing import Any, BinaryIO

from stackd.base.errors import NotFound, StackdError

TIMEOUT_SECONDS = 60
INSPECT_BATCH_SIZE = 200
"""Maximum number of objects per `docker inspect` call, to stay within the command line length limit."""

_NOT_FOUND = re.compile(r"no such|not found", re.IGNORECASE)


class DockerCli:
    """Runs `docker` commands against the default Docker Engine, or the one at `address`."""

    def __init__(self, environment: Mapping[str, str], address: str = "") -> None:
        self._environment = dict(environment)
        self._command = ["docker", *(("--host", address) if address else ())]

    def lines(self, *words: str) -> list[str]:
        """Run a `docker` command and return its output lines. Raises StackdError with Docker's message if it fails."""
        done = self._run(words)
        if done.returncode:
            raise _docker_error(done.stderr)
        return done.stdout.decode(errors="replace").splitlines()

    def content(self, *words: str) -> bytes | None:
        """Run a `docker` command and return its raw output, or None if it fails."""
        done = self._run(words)
        return None if done.returncode else done.stdout

    def record(self, *words: str) -> Any:
        """Run a `docker` command that prints one JSON value, and return the decoded value."""
        return json.loads("\n".join(self.lines(*words)) or "null")

    def inspect(self, kind: str, names: Sequence[str]) -> list[Any]:
        """Return the `docker inspect` data of the named objects. Objects that were removed since they were listed are
        skipped.
        """
        return [found for batch in batched(names, INSPECT_BATCH_SIZE) for found in self._inspect_batch(kind, batch)]

    def _inspect_batch(self, kind: str, names: Sequence[str]) -> Iterator[Any]:
        done = self._run((kind, "inspect", *names))
        if done.returncode and not all(map(_NOT_FOUND.search, filter(None, done.stderr.decode(errors="replace").splitlines()))):
            raise _docker_error(done.stderr)
        yield from json.loads(done.stdout or "[]")

    def _run(self, words: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
        try:
            return subprocess.run(
                [*self._command, *words],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                check=False,
                timeout=TIMEOUT_SECONDS,
                env=self._environment,
            )
        except FileNotFoundError:
            hint = (
                "run this on a host where `docker service ls` works; the docker CLI is in the package docker-ce-cli or "
                "docker.io"
            )
            raise NotFound("cli.docker.missing", "docker command not found", hint=hint) from None
        except subprocess.TimeoutExpired:
            raise StackdError("cli.docker.failed", f"docker timed out after {TIMEOUT_SECONDS} s") from None


def export_from_docker(environment: Mapping[str, str], image: str, file: BinaryIO) -> None:
    """Write the archive of `docker save` to `file`. Raises NotFound."""
    hint = "run `stackd image ls` or `docker image ls` to list images, or use `stackd image push --file ARCHIVE`"
    try:
        done = subprocess.run(
            ["docker", "save", "--", image],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.PIPE,
            check=False,
            env=dict(environment),
        )
    except FileNotFoundError:
        raise NotFound("image.unknown", f'image "{image}" not found on this node', hint=hint) from None
    if done.returncode:
        message = " ".join(done.stderr.decode(errors="replace").split())
        raise NotFound("image.unknown", f"image not found on this node or in Docker Engine: {message}", hint=hint)


def _docker_error(stderr: bytes) -> StackdError:
    words = " ".join(stderr.decode(errors="replace").split())
    hint = None
    if "not a swarm manager" in words:
        hint = "run this on a Swarm manager, or specify one with --docker-host"
    elif "connect to the Docker daemon" in words or "permission denied" in words:
        hint = "check that `docker ps` works on this host, or specify another engine with --docker-host"
    return StackdError("cli.docker.failed", words or "docker failed without an error message", hint=hint)
