"""Hands a build's secrets to Docker's client in memory, and keeps them out of its output and of other builds.

See design/builds.
"""

from __future__ import annotations

import base64
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from stackd.base.masking import Mask
from stackd.spec.builds.recipe import SecretValues

HIDDEN = "***"

_TELLING_LENGTH = 12
"""A shorter value, such as "production", may be in the output by chance."""


@contextmanager
def secret_options(secrets: SecretValues | None) -> Iterator[list[str]]:
    """Provide the options of `docker build`. They name files that exist until the block ends."""
    if secrets is None:
        yield []
        return
    # BuildKit's cache ignores a secret's value, but the names of extra hosts are part of each RUN step's key.
    options = [
        f"--add-host={secrets.scope}.stackd.invalid:127.0.0.1",
        f"--build-arg=BUILDKIT_CACHE_MOUNT_NS={secrets.scope}",
    ]
    with ExitStack() as files:
        for secret_id, value in secrets.values:
            options.append(f"--secret=id={secret_id},src={files.enter_context(_file_with(value))}")
        yield options


@contextmanager
def _file_with(value: bytes) -> Iterator[str]:
    if sys.platform == "linux":
        from stackd.util.syscalls import memfd_create  # lazy: the module fails to load on Windows

        with open(memfd_create("stackd"), "wb") as file:
            file.write(value)
            file.flush()
            yield f"/proc/{os.getpid()}/fd/{file.fileno()}"
    else:  # a caller's own machine, which has no files in memory
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "secret")
            path.write_bytes(value)
            yield str(path)


class OutputGuard:
    """Masks the lines of a build, and warns once if a step prints a secret. Docker's own copy of the output isn't masked."""

    def __init__(self, secrets: SecretValues, warn: Callable[[str], None]) -> None:
        self._mask = output_mask(secrets)
        self._warn = warn
        self._unreported = {name: value.decode(errors="replace").strip() for name, value in secrets.values}

    def __call__(self, line: str) -> str:
        for name, value in list(self._unreported.items()):
            if len(value) >= _TELLING_LENGTH and value in line:
                del self._unreported[name]
                self._warn(
                    f"warning: a step prints the secret {name}, which Docker's build history on the builder may keep "
                    "readable; stop printing it, and replace the value"
                )
        return self._mask(line)


def output_mask(secrets: SecretValues) -> Mask:
    """Return a mask for single lines. It knows each line of a value, the words of those, and the value in Base64."""
    texts = [secrets.scope]
    for _, value in secrets.values:
        texts += (line.strip() for line in value.decode(errors="replace").splitlines())
        for form in (value, value.strip()):
            texts += base64.encodebytes(form).decode().split()
    return Mask(dict.fromkeys(texts, HIDDEN))
