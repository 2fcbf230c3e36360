"""Runs the commands of a documentation page as they are printed.

A code block without a language holds commands that must succeed. A `console` block has commands after `$ ` and their output,
in which `...` matches any text. Other blocks are not commands.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

_PART = re.compile(r"^## (?P<heading>[^\n]+)$|^```(?P<language>\w*)\n(?P<text>.*?)^```$", re.DOTALL | re.MULTILINE)
_PROMPT = "$ "


@dataclass(frozen=True)
class Step:
    """The commands of one code block. `output` is None if the page doesn't show it."""

    section: str
    commands: tuple[str, ...]
    output: str | None = None

    def matches(self, done: subprocess.CompletedProcess[str]) -> bool:
        """Return True if the commands have succeeded, and have printed what the page shows."""
        pattern = ".*".join(map(re.escape, (self.output or "...").split("...")))
        return done.returncode == 0 and re.fullmatch(pattern, done.stdout.strip(), re.DOTALL) is not None


def steps(page: Path) -> Iterator[Step]:
    """Yield the page's blocks of commands in order."""
    section = ""
    for part in _PART.finditer(page.read_text()):
        section = part["heading"] or section
        if part["language"] == "":
            yield Step(section, tuple(part["text"].splitlines()))
        elif part["language"] == "console":
            lines = part["text"].splitlines()
            commands = tuple(line.removeprefix(_PROMPT) for line in lines if line.startswith(_PROMPT))
            yield Step(section, commands, "\n".join(line for line in lines if not line.startswith(_PROMPT)))


class Shell:
    """Bash sessions that keep the working directory and the exported variables from one step to the next."""

    def __init__(self, home: Path, enter: Sequence[str], variables: Mapping[str, str]) -> None:
        self._home = home
        self._enter = enter
        self._variables = {**variables, "HOME": str(home)}
        (home / ".session").touch()

    def run(self, step: Step, seconds: float) -> subprocess.CompletedProcess[str]:
        """Run a step's commands. They stop at the first failure, unless the page's next command is `echo $?`."""
        strict = [] if "echo $?" in step.commands else ["set -e -o pipefail"]
        save = """trap '{ export -p; echo "cd ${PWD@Q}"; } > ~/.session' EXIT"""
        with subprocess.Popen(
            [*self._enter, "bash", "-c", "\n".join([". ~/.session", save, *strict, *step.commands])],
            cwd=self._home,
            env=self._variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as shell:
            try:
                output, _ = shell.communicate(timeout=seconds)
            except BaseException:
                os.killpg(shell.pid, signal.SIGKILL)  # the command that is running, as well as the shell
                raise
        return subprocess.CompletedProcess(shell.args, shell.returncode, output)
