"""Service and task logs in Docker's multiplexed stream format: one frame per line, with an eight-byte header."""

from __future__ import annotations

import struct
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote_plus

from stackd.api.control.logs import LogLines, LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import StackdError
from stackd.base.numbers import INT64_MAX, whole_number
from stackd.docker_api.request import DockerApiRequest
from stackd.http.messages import HttpError

FRAMES = "application/vnd.docker.multiplexed-stream"
RAW = "application/vnd.docker.raw-stream"

_SYSTEM = "system"
"""Name of the stream in Docker's multiplexed log format that carries daemon errors. Clients print its content and exit with an
error.
"""

_STREAMS = {"stdout": 1, "stderr": 2, _SYSTEM: 3}

_FRACTION = 9
"""Number of fractional digits in a timestamp."""


@dataclass(frozen=True, slots=True)
class LogFormat:
    """The log format that the client requested. With `has_terminal`, lines are sent raw, without frames."""

    streams: tuple[str, ...]
    timestamps: bool
    details: bool
    has_terminal: bool
    service: str
    attributes: tuple[tuple[str, str], ...] = ()
    """The labels and environment variables that the service's log options add to the details."""

    def frame(self, line: LogLineView) -> bytes:
        text = f"{line.line}\r\n" if self.has_terminal else f"{line.line}\n"
        if self.details:  # the client resolves these IDs to the names that it prints
            origin = {"node.id": line.node, "service.id": self.service, "task.id": line.task}
            details = {**dict(self.attributes), **{f"com.docker.swarm.{key}": value for key, value in origin.items()}}
            attributes = ",".join(f"{quote_plus(key)}={quote_plus(value)}" for key, value in sorted(details.items()))
            text = f"{attributes} {text}"
        if self.timestamps:
            moment, _, rest = (line.at or "").rstrip("Z").partition(".")
            text = f"{moment}.{rest.ljust(_FRACTION, '0')}Z {text}"
        data = text.encode("utf-8", "surrogateescape")
        return data if self.has_terminal else encode_frame(line.stream, data)


def encode_frame(stream: str, data: bytes) -> bytes:
    """Wrap data in a frame of Docker's multiplexed stream format."""
    return struct.pack(">BxxxI", _STREAMS.get(stream, 1), len(data)) + data


def logs_request(name: str, request: DockerApiRequest) -> LogsRequest:
    """Build a `LogsRequest` from Docker's query parameters. Raises HttpError."""
    tail = request.query.get("tail") or "all"
    if tail.startswith("-"):
        raise HttpError(400, "negative tail values not supported")
    if tail != "all" and whole_number(tail) is None:
        raise HttpError(400, f'invalid tail "{tail}": must be a number or "all"')
    lines = -1 if tail == "all" else int(tail)
    since = min(request.timestamp("since"), INT64_MAX)
    return LogsRequest(name=name, follow=request.is_true("follow"), tail=lines, since_ns=since, by_id=True)


def parse_log_format(request: DockerApiRequest, inspected: Mapping[str, Any]) -> LogFormat:
    """Return the requested log format. `inspected` is the inspect JSON of the service or task. Raises HttpError."""
    streams = tuple(name for name in ("stdout", "stderr") if request.is_true(name))
    if not streams:
        raise HttpError(400, "Bad parameters: you must choose at least one stream")
    task = inspected["Spec"].get("TaskTemplate") or inspected["Spec"]
    return LogFormat(
        streams=streams,
        timestamps=request.is_true("timestamps"),
        details=request.is_true("details"),
        has_terminal=bool(task.get("ContainerSpec", {}).get("TTY")),
        service=inspected.get("ServiceID") or inspected["ID"],
        attributes=_attributes(task),
    )


def _attributes(task: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    """Return the container labels and environment variables that the log options `labels` and `env` of a task spec name."""
    options, container = task.get("LogDriver", {}).get("Options", {}), task.get("ContainerSpec", {})
    sources = {"labels": container.get("Labels", {}), "env": dict(one.partition("=")[::2] for one in container.get("Env", ()))}
    return tuple(
        (name, values[name])
        for option, values in sources.items()
        for name in options.get(option, "").split(",")
        if name in values
    )


async def log_frames(lines: AsyncGenerator[LogLines], log_format: LogFormat) -> AsyncGenerator[bytes]:
    """Yield a service's or task's log lines in Docker's multiplexed stream format. Nodes whose logs couldn't be read are
    reported in a final error frame.
    """
    missing: dict[str, None] = {}
    try:
        async with aclosing(lines) as blocks:
            async for block in blocks:
                missing.update((f"{line.task}: {line.warning}", None) for line in block if line.warning and line.node)
                if data := b"".join(
                    log_format.frame(line) for line in block if not line.warning and line.stream in log_format.streams
                ):
                    yield data
    except StackdError as error:
        missing[error.message] = None
    if missing and not log_format.has_terminal:
        yield encode_frame(_SYSTEM, f"incomplete log stream: {'; '.join(missing)}\n".encode())
