"""Reads from a Dockerfile what ends up where in its image. Instructions that don't tell that are skipped."""

from __future__ import annotations

import copy
import posixpath
import re
from dataclasses import dataclass, field
from typing import NamedTuple

from stackd.spec.builds import dockerfile

_WORD = re.compile(r"""[^\s"',\[\]]+""")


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
    arguments: list[str] = field(default_factory=list)
    """The `variables` that an ARG declares."""
    environment: list[str] = field(default_factory=list)
    """The `variables` that an ENV sets, which the program gets too."""
    steps: list[str] = field(default_factory=list)
    """The `RUN` commands, also those of the stages that it copies from."""
    inputs: list[str] = field(default_factory=list)
    """The paths that it, or those stages, copy from the context."""


def read_stages(text: str) -> list[Stage]:
    """Return the stages of a Dockerfile in order."""
    stages: list[Stage] = []
    for written in dockerfile.read_stages(text, {}):
        base = written.base.name.lower()
        stage = copy.deepcopy(stage_named(stages, base)) or Stage(base=base, variables=dict(written.arguments))
        stage.name = written.name or str(len(stages))
        for instruction in written.instructions:
            _apply(stage, instruction, stages)
        stages.append(stage)
    return stages


def stage_named(stages: list[Stage], name: str) -> Stage | None:
    return next((stage for stage in stages if stage.name == name.lower()), None)


def _apply(stage: Stage, instruction: dockerfile.Instruction, stages: list[Stage]) -> None:
    rest = instruction.rest
    known = {name: value for name, value in stage.variables.items() if value}  # the build may set the others
    expanded = " ".join(dockerfile.expand(word, known) for word in rest.split())
    words = [word for word in _WORD.findall(expanded) if not word.startswith("--")]
    match instruction.keyword:
        case "RUN":
            script = [line for line in instruction.body if not line.lstrip().startswith("#")]
            stage.steps.append("\n".join((rest, *script)))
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
            declared = stage.arguments if instruction.keyword == "ARG" else stage.environment
            for name, value in instruction.assignments():
                declared.append(name)
                stage.variables[name] = dockerfile.expand(value, known) or known.get(name, "")
        case "COPY" | "ADD" if words:
            _copy(stage, words, rest, stages)


def _copy(stage: Stage, words: list[str], written: str, stages: list[Stage]) -> None:
    origin = "".join(re.findall(r"--from=(\S+)", written))
    destination = posixpath.normpath(posixpath.join(stage.workdir, words[-1]))
    # BuildKit reads `../app` as `app`, because the context is its root.
    sources = [posixpath.normpath(f"/{word}").lstrip("/") or "." for word in words[:-1]]
    stage.copies += [Copy(source, destination, origin) for source in sources]
    if not origin:
        stage.inputs += sources
    elif other := stage_named(stages, origin):
        stage.steps = list(dict.fromkeys((*stage.steps, *other.steps)))
        stage.inputs = list(dict.fromkeys((*stage.inputs, *other.inputs)))
