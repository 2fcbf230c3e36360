"""Finds the images that a Dockerfile starts from or copies from. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping

REBUILD_HINT = (
    "a rebuild pulls the base images; if no registry has one, update it in this Docker, and commit any change of the Dockerfile"
)
"""For a failed rebuild. Some versions of the containerd image store don't record that an image was built locally."""

_CONTINUATION = re.compile(r"\\[ \t]*\r?\n")
_VARIABLE = re.compile(r"\$(?:(?P<bare>\w+)|\{(?P<name>\w+)(?::?-(?P<default>[^}]*))?\})")
_OTHER_IMAGE = re.compile(r"(?:--|[,=])from=([^\s,]+)")


def base_images(dockerfile: str, arguments: Mapping[str, str]) -> list[str]:
    """Return the images in FROM, `COPY --from` and `RUN --mount`, given the build's arguments. Other stages are left out, and
    so are names with a variable that only BuildKit knows.
    """
    variables: dict[str, str] = {}
    stages = {"scratch"}
    names: list[str] = []
    for line in _CONTINUATION.sub("", dockerfile).splitlines():
        instruction, *words = line.split() or [""]
        options = [word for word in words if word.startswith("--")]
        operands = [word for word in words if not word.startswith("--")]
        match instruction.upper():
            case "ARG" if not names:
                for name, _, default in (operand.partition("=") for operand in operands):
                    variables[name] = arguments.get(name, _expand(default.strip("\"'"), variables))
            case "FROM" if operands:
                names.append(_expand(operands[0], variables))
                stages.update(name.lower() for name in operands[2:3] if name != names[-1])
            case "COPY" | "RUN":
                names += (_expand(name, variables) for name in _OTHER_IMAGE.findall(" ".join(options)))
    images = (name for name in names if name.lower() not in stages and not name.isdigit())
    return [image for image in dict.fromkeys(images) if image and "$" not in image]


def _expand(text: str, variables: Mapping[str, str]) -> str:
    def value_of(found: re.Match[str]) -> str:
        value = variables.get(found["bare"] or found["name"])
        if not value and found["default"] is not None:
            return found["default"]
        return found[0] if value is None else value

    return _VARIABLE.sub(value_of, text)
