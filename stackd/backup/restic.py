"""Adapter for restic: runs the program for one repository and converts its output to records and errors.

Passwords are passed in restic's environment, which only its user can read; keys and certificates are passed as in-memory files.
restic exits with the daemon, because a snapshot must not complete after the service that was paused for it has resumed.
Users choose the names of folders and snapshots, so these follow `--`.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from functools import partial
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Any

import msgspec

from stackd.backup.activity import Activity
from stackd.backup.programs import RESTIC, SETPRIV, is_installed
from stackd.backup.repository import PASSWORD, Repository, parse_sftp_location
from stackd.backup.restic_errors import EXIT_UNREADABLE_FILES, convert_error, failure, is_access_denied, retry_reason
from stackd.backup.snapshots import Snapshot, short_id
from stackd.base.errors import Retry, StackdError
from stackd.base.records import Record
from stackd.base.time import SECOND, Instant
from stackd.util import oom_score
from stackd.util.syscalls import memfd_create

_LOW_PRIORITY = ("nice", "-n", "10")
_LOW_MEMORY_ENV = {"GOMAXPROCS": "1", "GOGC": "20"}
"""Go runtime settings that halve restic's memory use at a small cost in time, to favour the node's workloads."""

_PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
_INHERITED_VARIABLES = ("PATH", "HOME", "SSH_AUTH_SOCK", "TMPDIR", "SSL_CERT_FILE", "SSL_CERT_DIR", *_PROXY_VARIABLES)

_LINE_BYTES = 64 * 1024**2
"""Maximum length of a line of restic output. restic lists all snapshots on one line."""

_STDERR_TAIL_BYTES = 64 * 1024
_STOP_TIMEOUT_SECONDS = 5.0

OPEN_SECONDS = 30.0
"""Timeout for the first response from a repository. restic itself would retry for 15 minutes."""

STALLED_SECONDS = 1800.0
"""Time without progress after which a backup is aborted. restic gives up on an unreachable server sooner, but would wait
forever for a server that accepts requests and never responds.
"""

HELD_STALLED_SECONDS = 5.0
"""The same limit while a volume's tasks are paused or stopped for the backup. It also limits the wait for a lock."""

LOCK_TIMEOUT_SECONDS = 120.0
LOCK_RETRY_SECONDS = 1.0
"""Timeout and retry interval when another process holds the repository's exclusive lock. `restic forget` holds it briefly, and
`restic prune` for longer.
"""

_NO_LOCK_WAIT_COMMANDS = ("forget", "prune")

_UNKNOWN_PARENT_TEXT = "no matching ID"
"""Text in restic's error message when the earlier snapshot that an incremental backup builds on (`--parent`) has been
removed.
"""


class SnapshotResult(Record):
    """Result of a backup: the snapshot ID, the volume's size and the bytes added to the repository. `changed` is True if files
    differ from the earlier snapshot that the backup was based on, or if there was none.
    """

    snapshot: str
    size_bytes: int
    added_bytes: int
    changed: bool


class Restic:
    """Context manager that runs restic commands on one repository.

    `cache` is restic's cache directory, or None to disable caching. All methods raise StackdError `backup.repository.*`.
    """

    def __init__(self, repository: Repository, cache: Path | None) -> None:
        self._repository = repository
        self._cache = cache
        self._files = ExitStack()
        self._options: tuple[str, ...] = ()
        self._is_reachable = repository.is_directory
        self._is_urgent = False

    def __enter__(self) -> Restic:
        repository = self._repository
        if place := parse_sftp_location(repository.location):
            ssh = ["ssh", "-o", "BatchMode=yes", *(("-p", place.port) if place.port else ())]
            if repository.ssh_key:
                key, hosts = (
                    self._create_memory_file(f"{repository.ssh_key.strip()}\n"),
                    self._create_memory_file(repository.known_hosts),
                )
                ssh += ["-i", key, "-o", "IdentitiesOnly=yes", "-o", f"UserKnownHostsFile={hosts}"]
            self._options = ("-o", f"sftp.command={shlex.join([*ssh, place.destination, '-s', 'sftp'])}")
        if repository.authority:
            self._options = ("--cacert", self._create_memory_file(repository.authority))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._files.close()

    def _create_memory_file(self, text: str) -> str:
        """Write `text` to a memfd and return its path. Only this user can open the file, and only while the daemon runs."""
        descriptor = memfd_create("stackd")
        self._files.callback(os.close, descriptor)
        os.fchmod(descriptor, 0o600)  # ssh rejects a key file that others can read
        os.write(descriptor, text.encode())
        return f"/proc/{os.getpid()}/fd/{descriptor}"

    @contextmanager
    def urgently(self) -> Iterator[None]:
        """Give up on the commands inside the block after `HELD_STALLED_SECONDS` without progress, because tasks wait."""
        self._is_urgent = True
        try:
            yield
        finally:
            self._is_urgent = False

    async def open(self) -> None:
        """Open the restic repository, and initialize it if it doesn't exist."""
        try:
            await self._run_with_timeout("cat", "config", "--no-lock")
        except StackdError as error:
            if error.code != "backup.repository.missing":
                raise
            await self._run_with_timeout("init")

    async def _run_with_timeout(self, *words: str) -> None:
        """Run a quick restic command, and fail if the repository doesn't respond within `OPEN_SECONDS`.

        Current restic versions retry every failed request, even with a wrong key, so their reason is taken from stderr.
        """
        reason = ""

        def note_retries(text: str) -> None:
            nonlocal reason
            reason = retry_reason(text) or reason
            if is_access_denied(reason) and not timeout.expired():
                timeout.reschedule(0)

        try:
            async with asyncio.timeout(OPEN_SECONDS) as timeout:
                await self._run_with_lock_retry(*words, on_stderr=note_retries)
        except TimeoutError:
            location = self._repository.location
            silent = f"{location} did not respond within {OPEN_SECONDS:.0f} s"
            raise failure(f"cannot open {location}: {reason}" if reason else silent) from None
        self._is_reachable = True

    async def back_up(
        self,
        folder: Path,
        label: str,
        tags: Sequence[str],
        parent: str = "",
        *,
        low_priority: bool = False,
        on_progress: Callable[[float], None] = lambda _share: None,
        exclude: str = "",
    ) -> SnapshotResult:
        """Back up a volume's directory as a restic snapshot, stored under the directory's own name.

        `label` identifies the volume (restic's `--host`). `parent` is an earlier snapshot to compare with. `low_priority`
        lowers restic's CPU priority and memory use and tolerates unreadable files. `on_progress` receives the completed
        fraction. `exclude` is a pattern of the entries directly in the directory that are left out.
        """
        if not folder.is_dir():  # restic 0.14 would report success without creating a snapshot
            raise StackdError("backup.volume.missing", f"volume directory {folder} does not exist")
        words = ["--host", label, *(word for tag in tags for word in ("--tag", tag)), "--", folder.name]
        if exclude:
            literal_path = re.sub(r"[\\*?[]", r"\\\g<0>", str(folder.parent.resolve() / folder.name))
            words.insert(0, f"--exclude={literal_path}/{exclude}")
        run = partial(self._run_backup, "backup", folder=folder.parent, low_priority=low_priority, on_progress=on_progress)
        parent_option = ["--parent", parent] if parent else []
        try:
            messages = await run(*parent_option, *words)
        except StackdError as error:
            if not parent or _UNKNOWN_PARENT_TEXT not in error.message:
                raise
            parent = ""
            messages = await run(*words)
        summary = next((one for one in reversed(messages) if one.get("message_type") == "summary"), None)
        if summary is None:
            raise failure("no snapshot was created")
        return SnapshotResult(
            snapshot=short_id(summary["snapshot_id"]),
            size_bytes=summary["total_bytes_processed"],
            added_bytes=summary["data_added"],
            changed=not parent or any(summary[key] for key in ("files_new", "files_changed", "dirs_new", "dirs_changed")),
        )

    async def _run_backup(
        self, *words: str, folder: Path, low_priority: bool, on_progress: Callable[[float], None]
    ) -> list[dict[str, Any]]:
        """Run a backup, and abort it if it makes no progress for `STALLED_SECONDS`."""
        loop, done = asyncio.get_running_loop(), 0.0

        def track_progress(fraction: float) -> None:
            nonlocal done
            if fraction != done:
                done = fraction
                stall_timeout.reschedule(loop.time() + STALLED_SECONDS)
            on_progress(fraction)

        try:
            async with asyncio.timeout(STALLED_SECONDS) as stall_timeout:
                return await self._run(*words, folder=folder, low_priority=low_priority, on_progress=track_progress)
        except TimeoutError:
            raise failure(
                f"backup to {self._repository.location} made no progress for {STALLED_SECONDS / 60:.0f} minutes"
            ) from None

    async def add_pointer(self, label: str, tags: Sequence[str]) -> None:
        """Store a snapshot that has only a label and tags."""
        with tempfile.TemporaryDirectory(prefix="stackd-pointer-") as folder:
            await self.back_up(Path(folder), label, tags)

    async def snapshots(self, label: str) -> tuple[Snapshot, ...]:
        """Return the restic snapshots of the volume that `label` identifies, or all snapshots if it is empty."""
        messages = await self._run("snapshots", "--no-lock", *(("--host", label) if label else ()))
        return tuple(
            Snapshot(
                id=one["short_id"],
                at=_parse_time(one["time"]),
                tree=one["tree"],
                tags=tuple(one.get("tags") or ()),
                label=one.get("hostname", ""),
            )
            for one in messages
        )

    async def restore(self, snapshot: str, target: Path) -> None:
        """Restore the files of a restic snapshot into the new directory `target`. Sparse files stay sparse, except with restic
        0.14, which can't restore holes.
        """
        words = ("--target", str(target), "--", snapshot)
        try:
            await self._run("restore", "--sparse", *words)
        except StackdError as error:
            if "unknown flag: --sparse" not in error.message:
                raise
            await self._run("restore", *words)

    async def forget(self, *snapshots: str) -> None:
        """Remove the given restic snapshots. Fails without waiting if the repository is locked."""
        await self._run("forget", "--", *snapshots)

    async def expire(self, label: str, snapshots: Sequence[str]) -> None:
        """Remove snapshots of `label`, and check that they are gone: some versions of restic exit with 0 after a refusal."""
        await self.forget(*snapshots)
        if left := {one.id for one in await self.snapshots(label)}.intersection(snapshots):
            raise failure(f"{self._repository.location} refused to delete snapshot {min(left)}")

    async def prune(self) -> None:
        """Run `restic prune` to delete backup data that no snapshot references. This is slow and locks the repository
        exclusively.
        """
        await self._run("prune", low_priority=True)

    async def _run(
        self,
        *words: str,
        folder: Path | None = None,
        low_priority: bool = False,
        on_progress: Callable[[float], None] = lambda _share: None,
    ) -> list[dict[str, Any]]:
        """Run a restic command and return its JSON messages, except progress updates. Check first that a remote repository
        responds.
        """
        if not self._is_reachable:
            await self._run_with_timeout("cat", "config", "--no-lock")
        return await self._run_with_lock_retry(*words, folder=folder, low_priority=low_priority, on_progress=on_progress)

    async def _run_with_lock_retry(
        self,
        *words: str,
        folder: Path | None = None,
        low_priority: bool = False,
        on_progress: Callable[[float], None] = lambda _share: None,
        on_stderr: Callable[[str], None] = lambda _text: None,
    ) -> list[dict[str, Any]]:
        """Run a restic command, and retry while the repository is locked.

        Stale locks from crashed hosts are removed first. `restic unlock` keeps the locks of running processes.
        """
        loop = asyncio.get_running_loop()
        patience = HELD_STALLED_SECONDS if self._is_urgent else LOCK_TIMEOUT_SECONDS
        deadline = loop.time() + (0 if words[0] in _NO_LOCK_WAIT_COMMANDS else patience)
        for attempt in count():
            try:
                return await self._run_once(
                    *words, folder=folder, low_priority=low_priority, on_progress=on_progress, on_stderr=on_stderr
                )
            except StackdError as error:
                if error.code != "backup.repository.locked" or (attempt and loop.time() >= deadline):
                    raise
            await (asyncio.sleep(LOCK_RETRY_SECONDS) if attempt else self._run_once("unlock"))
        raise AssertionError

    async def _run_once(
        self,
        *words: str,
        folder: Path | None = None,
        low_priority: bool = False,
        on_progress: Callable[[float], None] = lambda _share: None,
        on_stderr: Callable[[str], None] = lambda _text: None,
    ) -> list[dict[str, Any]]:
        if not is_installed():
            raise StackdError(
                "backup.restic.missing", "restic is not installed on the node", hint="run `apt install restic` on the node"
            )
        options = ("--json", *(() if self._cache else ("--no-cache",)), *self._options)
        command = (*_exit_with_parent(), *(_LOW_PRIORITY if low_priority else ()), RESTIC, *options, *words)
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            cwd=folder,
            env=self._environment(low_priority=low_priority),
            start_new_session=True,
            limit=_LINE_BYTES,
        )
        oom_score.expose(process.pid)
        activity = Activity(process.pid)
        output = asyncio.create_task(_read_output(process, activity, on_progress, on_stderr), name="restic's output")
        try:
            if self._is_urgent:
                await self._raise_if_stalled(output, activity)
            messages, code, text = await output
        finally:
            output.cancel()
            if not self._is_urgent:
                await _stop_process(process)
            elif process.returncode is None:  # releasing its lock would wait for the repository too
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        if code and not (low_priority and code == EXIT_UNREADABLE_FILES):
            raise convert_error(code, text)
        return messages

    async def _raise_if_stalled(self, output: asyncio.Task[Any], activity: Activity) -> None:
        stall = asyncio.create_task(activity.wait_stalled(HELD_STALLED_SECONDS), name="restic's activity")
        try:
            await asyncio.wait((output, stall), return_when=asyncio.FIRST_COMPLETED)
        finally:
            stall.cancel()
        if not output.done():
            message = f"the backup to {self._repository.location} made no progress for {HELD_STALLED_SECONDS:.0f} s"
            cause = f" ({activity.retry_reason})" if activity.retry_reason else ""
            hint = "check the target, or back up a dump with `before`, which holds no task"
            raise StackdError("backup.held_too_long", f"{message}{cause}, so the tasks continue", hint=hint, retry=Retry.LATER)

    def _environment(self, *, low_priority: bool) -> dict[str, str]:
        repository = self._repository
        return {
            **{name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
            **(_LOW_MEMORY_ENV if low_priority else {}),
            **dict(repository.variables),
            "RESTIC_REPOSITORY": repository.location,
            PASSWORD: repository.password,
            **({"RESTIC_CACHE_DIR": str(self._cache)} if self._cache else {}),
            "RESTIC_PROGRESS_FPS": "1",
        }


def _exit_with_parent() -> tuple[str, ...]:
    """Return a command prefix that sends SIGINT to a program when this process exits, so that restic releases its lock."""
    script = (
        # No signal comes if the parent has exited before setpriv asked for it.
        f'[ "$PPID" = {os.getpid()} ] || exit 1',
        # The program holds the read ends of its own output pipes, or SIGPIPE would kill it at its first message about SIGINT.
        'exec "$@" 3</proc/self/fd/1 4</proc/self/fd/2',
    )
    return (SETPRIV, "--pdeathsig", "INT", "--", "/bin/sh", "-c", "; ".join(script), "sh")


async def _read_output(
    process: asyncio.subprocess.Process,
    activity: Activity,
    on_progress: Callable[[float], None],
    on_stderr: Callable[[str], None],
) -> tuple[list[dict[str, Any]], int, str]:
    """Wait for restic to exit, and return its JSON messages other than progress, its exit code and the end of its stderr."""

    def note_errors(text: str) -> None:
        activity.retry_reason = retry_reason(text)
        on_stderr(text)

    assert process.stdout is not None
    assert process.stderr is not None
    errors = asyncio.create_task(_read_tail(process.stderr, note_errors), name="restic's errors")
    messages: list[dict[str, Any]] = []
    try:
        async for line in process.stdout:
            for one in _parse_json_line(line):
                if one.get("message_type") == "status":
                    activity.share = one.get("percent_done", 0.0)
                    on_progress(activity.share)
                else:
                    messages.append(one)
        return messages, await process.wait(), await errors
    finally:
        errors.cancel()


async def _read_tail(stream: asyncio.StreamReader, on_text: Callable[[str], None]) -> str:
    """Read a stream to EOF and return its last `_STDERR_TAIL_BYTES` as text. `on_text` receives that text as it grows."""
    text = b""
    while data := await stream.read(_STDERR_TAIL_BYTES):
        text = (text + data)[-_STDERR_TAIL_BYTES:]
        on_text(text.decode(errors="replace"))
    return text.decode(errors="replace")


async def _stop_process(process: asyncio.subprocess.Process) -> None:
    """Stop restic if it is still running: send SIGINT so that it can release its lock, then SIGKILL."""
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is not None:
            return
        process.send_signal(number)
        try:
            async with asyncio.timeout(_STOP_TIMEOUT_SECONDS):
                await process.wait()
        except TimeoutError:
            continue


def _parse_json_line(line: bytes) -> list[dict[str, Any]]:
    """Return the JSON objects in a line of restic output. Lines that are not JSON are ignored."""
    try:
        found = msgspec.json.decode(line)
    except msgspec.DecodeError:
        return []
    return [one for one in (found if isinstance(found, list) else [found]) if isinstance(one, dict)]


def _parse_time(text: str) -> Instant:
    return Instant(round(msgspec.convert(text, datetime).timestamp() * SECOND))
