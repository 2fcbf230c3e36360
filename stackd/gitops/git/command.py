"""Runs git in an isolated environment, with a timeout and a file size limit.

git inherits only the environment variables that it needs to reach a server. Its only configuration is a private file that
allows just the remote's protocol. A command that times out is killed together with its child processes.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from stackd.base.disks import FILLING_PERCENT
from stackd.base.errors import Retry, StackdError
from stackd.gitops.git.credentials import CredentialFiles, Credentials
from stackd.gitops.git.failures import summarize
from stackd.gitops.git.remote import Remote
from stackd.util import oom_score
from stackd.util.shielding import shielded
from stackd.util.subprocesses import reap

MAX_OUTPUT_BYTES = 64 * 1024 * 1024
"""Maximum output of one git command, enough to list a tree of several hundred thousand files."""

_INHERITED = ("PATH", "SSH_AUTH_SOCK", "GIT_ASKPASS", "TMPDIR", "no_proxy", "NO_PROXY")
PROXY_VARIABLES = ("http_proxy", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")
_CERTIFICATES = {
    "GIT_SSL_CAINFO": "SSL_CERT_FILE",
    "GIT_SSL_CAPATH": "SSL_CERT_DIR",
    "GIT_SSL_CERT": "",
    "GIT_SSL_KEY": "",
}
"""git's TLS environment variables (trusted CAs, client certificate), each mapped to its generic equivalent, if any."""

_SSH = "ssh -F none -o BatchMode=yes -o StrictHostKeyChecking=yes -o ConnectTimeout=20"

_REMOTE_COMMANDS = ("fetch", "ls-remote")

_FILE_TOO_LARGE = os.strerror(errno.EFBIG)
"""The error text that git prints in the C locale when it hits the file size limit."""

_DISK_FULL = os.strerror(errno.ENOSPC)

_FULL_DISK_BYTES = 1024 * 1024
"""Free space below which a disk counts as full. A failed git has already removed its temporary files."""

NO_SPACE = "source.git.no_space"


class GitCommand:
    """Runs git commands against one remote repository. git gets the dedicated directory `home` as $HOME, so that it ignores the
    user's own git configuration.
    """

    def __init__(self, home: Path, remote: Remote, credentials: Credentials, *, timeout_seconds: float) -> None:
        self._home = home
        self._remote = remote
        self._credentials = credentials
        self._credential_files: CredentialFiles | None = None
        self._timeout_seconds = timeout_seconds
        self._environment = git_environment(home, os.environ)

    def configure(self) -> None:
        """Write `.gitconfig` in git's private home directory, and keep the credential files that it refers to open until
        `close`.
        """
        self.close()
        credential_files = self._credential_files = CredentialFiles(self._credentials, self._remote)
        self._environment |= {"GIT_SSH_COMMAND": _SSH + credential_files.ssh} | credential_files.variables
        (self._home / ".gitconfig").write_text(_configuration(self._remote) + credential_files.settings)

    def close(self) -> None:
        if self._credential_files is not None:
            self._credential_files.close()
            self._credential_files = None

    async def run(
        self,
        *arguments: str,
        options: tuple[str, ...] = (),
        file_limit_bytes: int | None = None,
        success: tuple[int, ...] = (0,),
    ) -> bytes:
        """Run a git command and return its output. `options` are placed before the subcommand, and `success` lists the exit
        statuses that are no failure.

        Raises StackdError `source.git.*` or `source.too_large`.
        """
        is_closed = self._credential_files is None
        if is_closed and self._credentials.parts and arguments[0] in _REMOTE_COMMANDS:
            # The settings name file descriptors, which may hold another repository's credentials by now.
            raise StackdError("source.git.failed", f"git {arguments[0]}: the source has been closed", retry=Retry.LATER)
        process = await self._start(["git", *options, *arguments])
        oom_score.expose(process.pid)
        if file_limit_bytes is not None:
            with contextlib.suppress(ProcessLookupError):  # the process has already exited
                # The child processes that write files start later and inherit the limit.
                import resource  # clients import this module, and Windows has no `resource`

                resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (file_limit_bytes, file_limit_bytes))
        try:
            async with asyncio.timeout(self._timeout_seconds):
                output, stderr = await asyncio.gather(_read_stream(process.stdout), _read_stream(process.stderr))
                status = await process.wait()
        except TimeoutError as exc:
            message = f"git {arguments[0]} timed out after {self._timeout_seconds:g} s"
            raise StackdError("source.git.timeout", message, retry=Retry.LATER) from exc
        finally:
            await _kill(process)
        if status not in success:
            errors = stderr.decode(errors="replace")
            self._check_space(errors)
            raise _failure(arguments[0], status, errors, file_limit_bytes)
        return output

    def _check_space(self, stderr: str) -> None:
        """Raise `source.git.no_space` if git has failed for this host's disk, and not for the server's or a huge commit."""
        lines = [line for line in stderr.splitlines() if not line.startswith("remote:")]
        is_full = any(_DISK_FULL in line for line in lines)
        is_over_limit = any(_FILE_TOO_LARGE in line for line in lines)
        if is_full or (is_over_limit and _is_filling(self._home)):
            raise no_space_error(self._home)
        names_own_file = str(self._home) in stderr  # git gives no reason if it can't write a ref
        if names_own_file and self._home.exists() and shutil.disk_usage(self._home).free < _FULL_DISK_BYTES:
            raise no_space_error(self._home)

    def pipe(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a long-running git process with pipes for stdin and stdout. The caller must kill it."""
        return subprocess.Popen(
            ["git", *arguments],
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    async def _start(self, command: list[str]) -> asyncio.subprocess.Process:
        """Start git in a new session, so that its child processes can be killed with it.

        Cancellation is delayed until git has started. Otherwise asyncio would kill only git, and then wait for the children
        that still hold its pipes.
        """
        starting = asyncio.ensure_future(
            asyncio.create_subprocess_exec(
                *command,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                start_new_session=True,
                restore_signals=False,  # keep SIGXFSZ ignored, so that git reports an oversized file itself
            )
        )
        try:
            return await shielded(starting)
        except FileNotFoundError as exc:
            raise StackdError("source.git.missing", "git is not installed on this host", hint="install git") from exc
        except asyncio.CancelledError:
            await _kill(await starting)
            raise


async def _read_stream(stream: asyncio.StreamReader | None) -> bytes:
    data = bytearray()
    while stream is not None and (chunk := await stream.read(1 << 16)):
        data += chunk
        if len(data) > MAX_OUTPUT_BYTES:
            raise StackdError(
                "source.too_large", f"git output exceeds {MAX_OUTPUT_BYTES} bytes", hint="use a smaller repository"
            )
    return bytes(data)


async def _kill(process: asyncio.subprocess.Process) -> None:
    """Kill the process group of a command that is still running (including ssh or a remote helper), and wait for it."""
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):  # the process has just exited
            os.killpg(process.pid, signal.SIGKILL)
    await reap(process)


def no_space_error(path: Path) -> StackdError:
    """Return the error for a mirror at `path` that can't grow. It has no figure, which would change with every poll."""
    message = f"cannot fetch the repository, because the disk of {path} is too full"
    return StackdError(NO_SPACE, message, hint="free some space on that disk", retry=Retry.LATER)


def _is_filling(path: Path) -> bool:
    usage = shutil.disk_usage(path)
    return 100 * usage.used >= FILLING_PERCENT * (usage.used + usage.free)


def _failure(verb: str, status: int, stderr: str, file_limit_bytes: int | None) -> StackdError:
    """Build an error from git's stderr. The text may come from the remote, so it is sanitized and truncated."""
    if file_limit_bytes is not None and _FILE_TOO_LARGE in stderr:
        return StackdError(
            "source.too_large",
            f"the commit is larger than {file_limit_bytes >> 20} MiB, half of the free disk space",
            hint="free up space in the data directory, or move the stacks to a smaller repository",
            retry=Retry.LATER,
        )
    detail = printable(summarize(stderr))
    return (SilentGitFailure if status == 1 and not detail else StackdError)(
        "source.git.failed",
        f"git {verb}: {detail or f'exit status {status}'}",
        retry=Retry.LATER,
    )


class SilentGitFailure(StackdError):
    """git exited with 1 and gave no reason, which is how some of its commands say no."""


def printable(text: str) -> str:
    """Return `text` with unprintable characters, such as terminal escapes, replaced by "?"."""
    return "".join(character if character.isprintable() else "?" for character in text)


def git_environment(home: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Return the minimal environment for git. ssh uses the keys and known hosts of the daemon's user."""
    passed = {name: environ[name] for name in (*_INHERITED, *PROXY_VARIABLES) if name in environ}
    for name, fallback in _CERTIFICATES.items():
        if value := environ.get(name) or environ.get(fallback):
            passed[name] = value
    return passed | {
        "HOME": str(home),
        "LC_ALL": "C",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_SSH_COMMAND": _SSH,
        "GIT_NO_REPLACE_OBJECTS": "1",
        "GIT_OPTIONAL_LOCKS": "0",
    }


def _configuration(remote: Remote) -> str:
    """Return the text of the private `.gitconfig` that git runs with. It disables hooks and every protocol except that of
    `remote`.

    A file is used instead of `-c` options because the server side of a local fetch is also git and must see the settings. fsync
    is off: anything damaged by a power failure is fetched again.
    """
    safe = "".join(f"\tdirectory = {_quoted(path)}\n" for path in remote.local_directories())
    return (
        f'[protocol]\n\tallow = never\n[protocol "{remote.protocol}"]\n\tallow = always\n'
        f"[safe]\n{safe}"
        "[core]\n\thooksPath = /dev/null\n\tfsmonitor = false\n\tfsync = none\n"
        "[transfer]\n\tfsckObjects = true\n"
        "[uploadpack]\n\tallowFilter = true\n"
        "[fetch]\n\tunpackLimit = 1\n\tshowForcedUpdates = false\n"
        "[gc]\n\tauto = 0\n[maintenance]\n\tauto = false\n"
        "[http]\n\tlowSpeedLimit = 1024\n\tlowSpeedTime = 30\n\tfollowRedirects = initial\n"
        "[advice]\n\tdetachedHead = false\n"
    )


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
