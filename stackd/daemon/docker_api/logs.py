"""Logs of services and tasks, as Docker's clients read them: a frame for each line, with a head of eight bytes."""

from __future__ import annotations

import struct
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from stackd.api.control.service import LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import StackdError
from stackd.docker_api.request import Asked
from stackd.http.messages import HttpError

FRAMES = "application/vnd.docker.multiplexed-stream"
RAW = "application/vnd.docker.raw-stream"

_SYSTEM = "system"
"""The stream of what went wrong: clients print it and end with an error."""

_STREAMS = {"stdout": 1, "stderr": 2, _SYSTEM: 3}

_FRACTION = 9
"""Digits behind the seconds of a time."""


@dataclass(frozen=True, slots=True)
class LogForm:
    """How the lines are asked for. `has_terminal`: as they are, without frames."""

    streams: tuple[str, ...]
    timestamps: bool
    details: bool
    has_terminal: bool
    service: str

    def frame(self, line: LogLineView) -> bytes:
        text = f"{line.line}\n"
        if self.details:  # by these the client finds the names that it prints
            origin = {"node.id": line.node, "service.id": self.service, "task.id": line.task}
            told = ",".join(f"com.docker.swarm.{key}={quote(value)}" for key, value in origin.items())
            text = f"{told} {text}"
        if self.timestamps:
            moment, _, rest = (line.at or "").rstrip("Z").partition(".")
            text = f"{moment}.{rest.ljust(_FRACTION, '0')}Z {text}"
        data = text.encode("utf-8", "surrogateescape")
        return data if self.has_terminal else framed(line.stream, data)


def framed(stream: str, data: bytes) -> bytes:
    """The data as Docker's clients read it where there is more than one stream."""
    return struct.pack(">BxxxI", _STREAMS.get(stream, 1), len(data)) + data


def logs_request(name: str, asked: Asked) -> LogsRequest:
    """Raises HttpError."""
    tail = asked.query.get("tail") or "all"
    if tail != "all" and not tail.isdigit():
        raise HttpError(400, f'invalid tail "{tail}": it is a number, or "all"')
    lines = -1 if tail == "all" else int(tail)
    return LogsRequest(
        name=name, follow=asked.says("follow"), tail=lines, since_ns=asked.moment("since"), blocks=True, by_id=True
    )


def log_form(asked: Asked, shown: Mapping[str, Any]) -> LogForm:
    """`shown` is the service or task. Raises HttpError."""
    streams = tuple(name for name in ("stdout", "stderr") if asked.says(name))
    if not streams:
        raise HttpError(400, "Bad parameters: you must choose at least one stream")
    task = shown["Spec"].get("TaskTemplate") or shown["Spec"]
    return LogForm(
        streams=streams,
        timestamps=asked.says("timestamps"),
        details=asked.says("details"),
        has_terminal=bool(task.get("ContainerSpec", {}).get("TTY")),
        service=shown.get("ServiceID") or shown["ID"],
    )


async def log_frames(lines: AsyncGenerator[Any, None], form: LogForm) -> AsyncGenerator[bytes, None]:
    """What is sent. Nodes that can't be asked are named at the end, when everything else has been said."""
    missing: dict[str, None] = {}
    try:
        async with aclosing(lines) as blocks:
            async for block in blocks:
                found = (block,) if isinstance(block, LogLineView) else block
                missing.update((f"{line.task}: {line.warning}", None) for line in found if line.warning and line.node)
                if data := b"".join(form.frame(line) for line in found if not line.warning and line.stream in form.streams):
                    yield data
    except StackdError as error:
        missing[error.message] = None
    if missing and not form.has_terminal:
        yield framed(_SYSTEM, f"incomplete log stream: {'; '.join(missing)}\n".encode())
