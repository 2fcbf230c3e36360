"""Words the findings for a user who edits the files by hand, as after `stackd import repo`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.launch.analysis import analyze
from stackd.launch.application import Application
from stackd.launch.files import docker_ignore_lines
from stackd.launch.findings import Edit, Kind, Tag
from stackd.launch.yaml_edits import inline


def advice_for(application: Application, encrypted: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the key of each finding, and its text with the remedy. `encrypted` are the env files that will be committed."""
    for finding in analyze(application, {}):
        if finding.topic == "unmigrated":  # many built services have no migrations, and nobody is asked here
            continue
        if finding.topic == "unbuilt-dockerfile":  # another of the repository's stacks may build it
            continue
        if finding.edits:
            yield finding.key, f"{finding.text}. {' '.join(map(_instruction, finding.edits))}"
        elif finding.kind in (Kind.OBSTACLE, Kind.NOTE):
            yield finding.key, finding.text
        elif finding.advice:
            yield finding.key, finding.advice
    for path, lines in docker_ignore_lines(application, encrypted).items():
        yield f"ignore:{path}", f"a changed setting or password causes a build. Add these lines to {path}: {' '.join(lines)}"


def _instruction(edit: Edit) -> str:
    if edit.value is Tag.RESET:
        return f"Remove {'.'.join(edit.path)}."
    is_for_stack = edit.path[0] == "x-stackd"
    first, *rest = edit.path if is_for_stack else edit.path[2:]
    value = edit.value
    for key in reversed(rest):
        value = {key: value}
    if is_for_stack:
        return f"Set `{first}: {inline(value)}`."
    return f"Give {edit.path[1]} `{first}: {inline(value)}`."
