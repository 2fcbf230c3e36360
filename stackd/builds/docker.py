"""Runs `docker build`, for `apply --build`, `sync --build` and a source's builder. All functions block.

An image's tag is a hash of its layers and configuration. So a service is updated exactly when its image has changed, and a
rollback finds the earlier image under its own name.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from stackd.base.errors import NotFound, StackdError
from stackd.spec.document import BuildDocument

TAG_DIGITS = 16
TIMEOUT_SECONDS = 60
"""Timeout of a `docker` command that only reads or names something."""

MAX_LINE_BYTES = 4096
"""A longer line of a build's output is split."""


def build_options(build: BuildDocument, platform: str) -> Iterator[str]:
    """Yield the options of `docker build` for a `build` section, except its paths."""
    yield from (f"--build-arg={name}" if value is None else f"--build-arg={name}={value}" for name, value in build.args.items())
    yield from (f"--label={name}={value}" for name, value in build.labels.items())
    yield from (f"--cache-from={image}" for image in build.cache_from)
    yield from (f"--add-host={host}" for host in build.extra_hosts)
    single = {"network": build.network, "target": build.target, "platform": platform}
    yield from (f"--{option}={value}" for option, value in single.items() if value)


class DockerBuild:
    """One run of `docker build`. `subject` names what is built in messages, and `environment` is all that the client gets.

    A build that `is_cancellable` has its own process group, so a terminal's Ctrl-C doesn't reach it.
    """

    def __init__(
        self,
        subject: str,
        environment: Mapping[str, str],
        *,
        context: str,
        dockerfile: str = "",
        options: Sequence[str] = (),
        is_cancellable: bool = False,
    ) -> None:
        self._subject = subject
        self._is_cancellable = is_cancellable
        self._environment = dict(environment)
        # With this, buildx reports an ID that the containerd image store doesn't know.
        self._environment.pop("BUILDX_NO_DEFAULT_ATTESTATIONS", None)
        self._arguments = [*options, "--", context]
        if dockerfile:
            self._arguments.insert(0, f"--file={dockerfile}")
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._is_cancelled = False

    def run(self, on_line: Callable[[str], None] | None = None) -> str:
        """Build the image and return its ID. Without `on_line`, Docker writes to this process's stderr.

        Raises StackdError cli.build.failed or cli.docker.missing.
        """
        with tempfile.TemporaryDirectory() as scratch:
            id_file = Path(scratch, "id")
            with self._start(id_file, captures_output=on_line is not None) as process:
                try:
                    if on_line is not None and process.stdout is not None:
                        while line := process.stdout.readline(MAX_LINE_BYTES):
                            on_line(line.decode(errors="replace").rstrip())
                    status = process.wait()
                except BaseException:
                    process.kill()
                    raise
            if status:
                message = f"cannot build {self._subject}: docker build exited with {status}; nothing was deployed"
                raise StackdError("cli.build.failed", message, hint="see Docker's output above")
            return id_file.read_text().strip()

    def cancel(self) -> None:
        """Make `run` fail soon, from any thread. The engine stops a build whose client has gone."""
        assert self._is_cancellable
        with self._lock:
            self._is_cancelled = True
            if self._process is not None and self._process.returncode is None:
                with suppress(ProcessLookupError):  # it has just exited
                    os.killpg(self._process.pid, signal.SIGKILL)  # with its plugin

    def _start(self, id_file: Path, *, captures_output: bool) -> subprocess.Popen[bytes]:
        with self._lock:
            if self._is_cancelled:
                raise StackdError("cli.build.failed", f"cannot build {self._subject}: the build was cancelled")
            try:
                self._process = subprocess.Popen(
                    ["docker", "build", f"--iidfile={id_file}", *self._arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE if captures_output else sys.__stderr__,
                    stderr=subprocess.STDOUT if captures_output else None,
                    env=self._environment,
                    start_new_session=self._is_cancellable,
                )
            except FileNotFoundError:
                hint = "install the docker CLI here, or build elsewhere and run `stackd image push`"
                message = f"cannot build {self._subject}: docker command not found"
                raise NotFound("cli.docker.missing", message, hint=hint) from None
            return self._process


def tag_by_content(environment: Mapping[str, str], image_id: str, image: str) -> str:
    """Tag an image in the repository of `image` with the hash of its content, and return that name. Raises StackdError."""
    (details,) = json.loads(run_docker(environment, "image", "inspect", image_id))
    content = {key: details.get(key) for key in ("Architecture", "Os", "RootFS")}
    content["Config"] = {key: value for key, value in details["Config"].items() if key != "Image"}  # the ID of the parent
    tag = hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:TAG_DIGITS]
    name = f"{re.sub(r'(:[^/@]*)?(@.*)?$', '', image)}:{tag}"
    run_docker(environment, "tag", "--", image_id, name)
    return name


def run_docker(environment: Mapping[str, str], *words: str, seconds: float = TIMEOUT_SECONDS) -> str:
    """Run a `docker` command and return its output. Raises StackdError cli.docker.failed or cli.docker.missing."""
    try:
        done = subprocess.run(
            ["docker", *words],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
            timeout=seconds,
            env=dict(environment),
        )
    except FileNotFoundError:
        raise NotFound("cli.docker.missing", "docker command not found", hint="install the docker CLI") from None
    except subprocess.TimeoutExpired:
        raise StackdError("cli.docker.failed", f"docker {words[0]} timed out after {seconds:g} s") from None
    if done.returncode:
        reason = " ".join(done.stderr.decode(errors="replace").split())
        raise StackdError("cli.docker.failed", f"docker {words[0]} failed: {reason}")
    return done.stdout.decode(errors="replace")
