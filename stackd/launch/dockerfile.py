"""Reads from a Dockerfile what ends up where in its image. Instructions that don't tell that are skipped."""

from __future__ import annotations

import copy
import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

_VARIABLE = re.compile(r"\$(?:\{(\w+)(?::?-([^}]*))?\}|(\w+))")
_HEREDOC = re.compile(r"""<<-?["']?([A-Za-z_]\w*)""")
_WORD = re.compile(r"""[^\s"',\[\]]+""")
_MAX_VALUE = 4096


class Copy(NamedTuple):
    """One source of a `COPY` or `ADD`, and its absolute destination. Without a `stage`, it is from the build context."""

    source: str
    destination: str
    stage: str = ""


@dataclass(slots=True)
class Stage:
    """A build stage, with what it inherits from earlier ones. `base` is the image at the start of that chain."""

    name: str = ""
    base: str = ""
    workdir: str = "/"
    user: str = ""
    command: str = ""
    entrypoint: str = ""
    copies: list[Copy] = field(default_factory=list)
    ports: list[int] = field(default_factory=list)
    volumes: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    steps: list[str] = field(default_factory=list)
    """The `RUN` commands, also those of the stages that it copies from."""
    inputs: list[str] = field(default_factory=list)
    """The paths that it, or those stages, copy from the context."""


def read_stages(text: str) -> list[Stage]:
    """Return the stages of a Dockerfile in order."""
    stages: list[Stage] = []
    preamble = stage = Stage()
    for keyword, rest in _instructions(text):
        if keyword != "FROM":
            _apply(stage, keyword, rest, stages)
            continue
        base, *others = _operands(_expanded(rest, preamble.variables).lower()) or [""]
        stage = copy.deepcopy(stage_named(stages, base)) or Stage(base=base, variables=dict(preamble.variables))
        stage.name = others[-1] if others else str(len(stages))
        stages.append(stage)
    return stages


def stage_named(stages: list[Stage], name: str) -> Stage | None:
    return next((stage for stage in stages if stage.name == name.lower()), None)


def _apply(stage: Stage, keyword: str, rest: str, stages: list[Stage]) -> None:
    words = _operands(_expanded(rest, stage.variables))
    match keyword:
        case "RUN":
            stage.steps.append(rest)
        case "WORKDIR" if words:
            stage.workdir = posixpath.normpath(posixpath.join(stage.workdir, words[0]))
        case "USER" if words:
            stage.user = words[0]
        case "CMD":
            stage.command = " ".join(_WORD.findall(rest))
        case "ENTRYPOINT":
            stage.entrypoint = " ".join(_WORD.findall(rest))
        case "EXPOSE":
            stage.ports += [int(found[1]) for word in words if (found := re.fullmatch(r"([0-9]{1,5})(/tcp)?", word))]
        case "VOLUME":
            stage.volumes += map(posixpath.normpath, words)
        case "ENV" | "ARG":
            _assign(stage.variables, rest)
        case "COPY" | "ADD" if words:
            _copy(stage, words, rest, stages)


def _copy(stage: Stage, words: list[str], written: str, stages: list[Stage]) -> None:
    origin = "".join(re.findall(r"--from=(\S+)", written))
    destination = posixpath.normpath(posixpath.join(stage.workdir, words[-1]))
    sources = [posixpath.normpath(word.lstrip("/")) for word in words[:-1]]
    stage.copies += [Copy(source, destination, origin) for source in sources]
    if not origin:
        stage.inputs += sources
    elif other := stage_named(stages, origin):
        stage.steps = list(dict.fromkeys((*stage.steps, *other.steps)))
        stage.inputs = list(dict.fromkeys((*stage.inputs, *other.inputs)))


def _assign(variables: dict[str, str], written: str) -> None:
    pairs = re.findall(r"""(\w+)=("[^"]*"|\S*)""", written) or [written.partition(" ")[::2]]
    for name, value in pairs:
        variables[name] = _expanded(value.strip("\"' "), variables)[:_MAX_VALUE] or variables.get(name, "")


def _operands(text: str) -> list[str]:
    return [word for word in _WORD.findall(text) if not word.startswith("--")]


def _expanded(text: str, variables: Mapping[str, str]) -> str:
    return _VARIABLE.sub(lambda found: variables.get(found[1] or found[3]) or found[2] or found[0], text)


def _instructions(text: str) -> Iterator[tuple[str, str]]:
    kept = "\n".join(line.strip() for line in text.splitlines() if line.strip()[:1] not in ("", "#"))
    lines = iter(kept.replace("\\\n", " ").replace("\t", " ").split("\n"))
    for line in lines:
        keyword, _, rest = line.partition(" ")
        for end in _HEREDOC.findall(rest):
            body = "\n".join(iter(lines.__next__, end))
            if keyword.upper() == "RUN":
                rest += f"\n{body}"
        yield keyword.upper(), rest.strip()
