"""What can be asked of a running task, in the words of Docker's API about a container: `GET archive?path=%2Fetc`.

Whoever runs the task answers: an engine itself, and for a process the agent. The answer is a stream like that of a command. Its
first piece is the head, on the stream `HEAD`; all others are the body.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, urlencode

import msgspec

from stackd.api.rpc.method import Message
from stackd.base.errors import Refused

HEAD = "head"

_DEEDS = {
    ("HEAD", "archive"): "",
    ("GET", "archive"): "{path} is copied out of it",
    ("PUT", "archive"): "files are copied to {path} in it",
    ("POST", "attach"): "what it writes is followed",
    ("GET", "stats"): "what it uses is looked at",
    ("GET", "top"): "its processes are listed",
    ("POST", "kill"): "it is sent {signal}",
    ("POST", "resize"): "",
    ("POST", "wait"): "",
}
"""All that can be asked, with what an event says of it; "" for what only goes with something else."""

_USUAL = {"path": "/", "signal": "SIGKILL"}


class AnswerHead(Message, frozen=True, kw_only=True):
    """A status of HTTP, and those headers that mean something."""

    status: int
    headers: dict[str, str] = msgspec.field(default_factory=dict)

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


def read_head(data: bytes) -> AnswerHead:
    return msgspec.json.decode(data, type=AnswerHead)


@dataclass(frozen=True, slots=True)
class TaskRequest:
    method: str
    step: str
    query: Mapping[str, str] = field(default_factory=dict)

    @property
    def target(self) -> str:
        """The step with its query, as a path ends with it."""
        return f"{self.step}?{urlencode(self.query)}" if self.query else self.step

    @property
    def text(self) -> str:
        return f"{self.method} {self.target}"

    @property
    def deed(self) -> str:
        """What an event says; "" for nothing."""
        return _DEEDS[self.method, self.step].format_map({**_USUAL, **self.query})

    def says(self, name: str, *, usual: bool = False) -> bool:
        """Whether a parameter says yes, as the engine reads it."""
        return self.query[name].strip().lower() not in ("", "0", "no", "false", "none") if name in self.query else usual


def read_request(text: str) -> TaskRequest:
    """Raises Refused for what nobody may ask."""
    method, _, target = text.partition(" ")
    step, _, query = target.partition("?")
    if (method, step) not in _DEEDS:
        raise Refused("exec.request", f"{method} {step} can't be asked of a task")
    return TaskRequest(method, step, dict(parse_qsl(query, keep_blank_values=True)))


def is_askable(method: str, step: str) -> bool:
    return (method, step) in _DEEDS
