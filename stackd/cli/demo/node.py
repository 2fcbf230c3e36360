"""The demo's temporary node, which follows the demo's repository."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import click

from stackd.api.transport.paths import socket_path
from stackd.base.errors import StackdError
from stackd.cli.demo import keeper
from stackd.cli.demo.repository import Repository
from stackd.cli.demo.signals import uninterrupted

PROGRAMS = Path(sys.executable).parent

_MAX_TMPDIR_BYTES = 40
"""Leaves room for the node's Unix sockets, whose paths are limited to 107 bytes."""

_QUOTED_LOG_LINES = 10


@dataclass(frozen=True, slots=True)
class DemoNode:
    """A started node. `process` is its keeper, and `log` has the output of both."""

    workspace: Path
    repository: Repository
    process: subprocess.Popen[bytes]
    log: IO[bytes]

    @property
    def data_dir(self) -> Path:
        return self.workspace / keeper.DATA_DIR

    @property
    def host(self) -> str:
        return f"unix://{socket_path(self.data_dir)}"

    def check_running(self) -> None:
        # An interrupt inside `Popen.poll` can leave its lock held, and `remove` would then wait forever.
        if os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None:
            raise StackdError("demo.node.ended", f"the node has exited{self._quote_log()}")

    def run(self, *arguments: str, expect: int = 0) -> Generator[str]:
        """Run stackd in the checkout, and yield the lines that it prints. Raises StackdError for an unexpected exit code."""
        self.check_running()
        with subprocess.Popen(
            [*keeper.STACKD, *arguments],
            cwd=self.repository.checkout,
            env=_environment() | {"STACKD_HOST": self.host},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as command:
            assert command.stdout is not None
            try:
                yield from map(str.rstrip, command.stdout)
                if (code := command.wait()) != expect:
                    raise StackdError("demo.failed", f"`stackd {shlex.join(arguments)}` exited with {code} instead of {expect}")
            finally:
                command.kill()

    def write_shell_setup(self) -> Path:
        """Write a file for the user's shell that enters the checkout, and directs `stackd` at this node."""
        programs, host, checkout = (shlex.quote(str(one)) for one in (PROGRAMS, self.host, self.repository.checkout))
        file = self.workspace / "enter"
        file.write_text(f'export PATH={programs}:"$PATH" STACKD_HOST={host}\ncd {checkout}\n', encoding="utf-8")
        return file

    def remove(self) -> None:
        """Have the keeper clean up, and wait for it."""
        self.process.communicate()
        if self.process.returncode:
            hint = f"run `{PROGRAMS / 'stackd'} down --data-dir {self.data_dir}`, and delete {self.workspace}"
            raise StackdError("demo.failed", f"cannot remove the demo's node{self._quote_log()}", hint=hint)

    def _quote_log(self) -> str:
        self.log.seek(0)
        return "".join(f"\n  | {line}" for line in self.log.read().decode(errors="replace").splitlines()[-_QUOTED_LOG_LINES:])


@contextmanager
def temporary_node(port: int, options: Sequence[str]) -> Iterator[DemoNode]:
    """Create the repository, and start a node with these options of `stackd up`. Remove both afterwards."""
    fits = len(os.fsencode(tempfile.gettempdir())) <= _MAX_TMPDIR_BYTES
    workspace = Path(tempfile.mkdtemp(prefix="stackd-demo-", dir=None if fits else "/tmp"))
    repository = Repository(workspace)
    try:
        repository.create(port)
    except BaseException:
        shutil.rmtree(workspace)
        raise
    source = ("--git", str(repository.origin), "--interval", "2s", "--allow", "host")
    command = [sys.executable, "-P", "-m", keeper.__name__, str(workspace), *source, *options]
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(
            command, env=_environment(), stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True
        )
        node = DemoNode(workspace, repository, process, log)
        try:
            yield node
        finally:
            with uninterrupted():
                _say("\nRemoving the node and the repository.")
                node.remove()
                _say("Everything is down.")


def _say(text: str) -> None:
    with suppress(OSError):  # the terminal or pipe may be gone
        click.echo(text)


def _environment() -> dict[str, str]:
    """Return the environment without the user's choice of cluster, files and repository, and with a `python3` for the tasks."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("STACKD_", "COMPOSE_", "GIT_"))}
    return kept | {"PATH": f"{os.environ.get('PATH', os.defpath)}:{PROGRAMS}"}
