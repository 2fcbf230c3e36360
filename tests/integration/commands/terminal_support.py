"""A user's terminal on the host of a real daemon, in which the cases type their commands."""

import os
import shlex
import subprocess
from contextlib import ExitStack, contextmanager

from tests.support.hosts.node import STACKD, WAIT_SECONDS, CommandResult
from tests.support.hosts.warm_cli import WARM_CLI


class Terminal:
    """Runs `stackd` in the current directory. `home` holds the user's own files, such as contexts."""

    def __init__(self, node, home):
        self.node = node
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("XDG_", "SOPS_", "GIT_"))}
        self.environment = inherited | {"HOME": str(home), "STACKD_DATA_DIR": str(node.data)}

    def __call__(self, line, *, code=0, stdin=None):
        """Run `stackd LINE`, check its exit code, and return the result."""
        done = self._run([*STACKD, *shlex.split(line)], stdin)
        assert done.code == code, f"stackd {line}\n{done.out}{done.err}\n{self.node.report()}"
        return done

    def json(self, line, *, code=0):
        return self(f"{line} -o json", code=code).json()

    def items(self, line):
        return self.json(line)["items"]

    def names(self, line):
        return self(f"{line} -o name").out.split()

    def in_background(self, line):
        """Run `stackd LINE` for the duration of a block, and provide its process."""
        return self.node.cli_in_background(*shlex.split(line))

    def get(self, url, *options):
        """Return the body that curl gets on the daemon's host. Raises CalledProcessError."""
        return self.node.host_of.run("curl", "-sSf", "-m", "20", "--noproxy", "*", *options, url)

    @contextmanager
    def beside(self, server):
        """Enter the context of a test server on the daemon's host."""
        with ExitStack() as servers:
            yield self.node.host_of.call(lambda: servers.enter_context(server))

    def _run(self, words, stdin):
        if stdin is None and (forked := WARM_CLI.run(self.node.where, words, self.environment, WAIT_SECONDS)):
            return CommandResult(*forked)
        command = [*self.node.where, *words]
        done = subprocess.run(
            command, input=stdin or "", env=self.environment, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)
