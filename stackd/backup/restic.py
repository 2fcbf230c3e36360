"""The one door to restic: runs the program for one repository and turns what it says into records and errors.

Passwords are in its environment, which only its user can read; keys and certificates are files in memory. It ends with the
daemon that has started it: a snapshot must not come to its end after the service that was held for it goes on.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import signal
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from datetime import datetime
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Any

import msgspec

from stackd.backup.repository import PASSWORD, Repository, sftp_place
from stackd.backup.snapshots import Snapshot
from stackd.base.errors import Retry, StackdError
from stackd.base.records import Record
from stackd.base.time import SECOND, Instant

RESTIC = "restic"
_BOUND = ("setpriv", "--pdeathsig", "INT", "--")
"""Ends a program with the one that has started it. restic takes its lock away at this signal."""

_GENTLE = ("nice", "-n", "10")
_MODEST = {"GOMAXPROCS": "1", "GOGC": "20"}
"""Half the memory, for a little more time: what runs on the node comes first."""

_LINE_BYTES = 64 * 1024**2
"""restic lists all snapshots in one line."""

_WORDS_BYTES = 64 * 1024
_END_SECONDS = 5.0

OPEN_SECONDS = 30.0
"""How long a repository may take to answer before anything is read or written; restic itself tries for a quarter of an hour."""

STALLED_SECONDS = 1800.0
"""A backup that gets no further for so long is given up. A server that is away restic gives up before; one that takes requests
and answers none it would wait for without end."""

LOCKED_SECONDS = 120.0
LOOK_AGAIN_SECONDS = 1.0
"""So long one waits for others who have the repository for themselves: to forget snapshots takes a moment, to free their room
longer."""

_IMPATIENT = ("forget", "prune")

_UNREADABLE = 3
"""restic's exit code if files could not be read; the snapshot has the others. While a volume is in use, some go meanwhile."""

_UNKNOWN = "no matching ID"
"""What is said of a parent that somebody has removed."""


class Made(Record):
    """A snapshot that was just made: the size of the volume, and how much of it was new to the repository. `changed`: it
    differs from the parent that was named, or none was."""

    snapshot: str
    size_bytes: int
    added_bytes: int
    changed: bool


def is_installed() -> bool:
    """Whether this host can make backups."""
    return all(map(shutil.which, (RESTIC, _BOUND[0])))


class Restic:
    """restic with one repository, within a `with` block. `cache` is a folder for what it remembers of repositories, None for
    none. All methods raise StackdError `backup.repository.*`."""

    def __init__(self, repository: Repository, cache: Path | None) -> None:
        self._repository = repository
        self._cache = cache
        self._files = ExitStack()
        self._options: tuple[str, ...] = ()
        self._has_answered = repository.is_directory

    def __enter__(self) -> Restic:
        repository = self._repository
        if place := sftp_place(repository.location):
            ssh = ["ssh", "-o", "BatchMode=yes", *(("-p", place.port) if place.port else ())]
            if repository.ssh_key:
                key, hosts = self._file(f"{repository.ssh_key.strip()}\n"), self._file(repository.known_hosts)
                ssh += ["-i", key, "-o", "IdentitiesOnly=yes", "-o", f"UserKnownHostsFile={hosts}"]
            self._options = ("-o", f"sftp.command={shlex.join([*ssh, place.who, '-s', 'sftp'])}")
        if repository.authority:
            self._options = ("--cacert", self._file(repository.authority))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._files.close()

    def _file(self, text: str) -> str:
        """The path of a file in memory, which only this user can open, and only as long as the daemon runs."""
        descriptor = os.memfd_create("stackd")
        self._files.callback(os.close, descriptor)
        os.fchmod(descriptor, 0o600)  # else ssh refuses a key
        os.write(descriptor, text.encode())
        return f"/proc/{os.getpid()}/fd/{descriptor}"

    async def open(self) -> None:
        """Find the repository, or make it."""
        try:
            await self._ask("cat", "config", "--no-lock")
        except StackdError as error:
            if error.code != "backup.repository.missing":
                raise
            await self._ask("init")

    async def _ask(self, *words: str) -> None:
        """Run a command that takes no time if somebody answers."""
        try:
            async with asyncio.timeout(OPEN_SECONDS):
                await self._try(*words)
        except TimeoutError:
            raise _failure(f"{self._repository.location} doesn't answer within {OPEN_SECONDS:.0f} s") from None
        self._has_answered = True

    async def back_up(
        self,
        folder: Path,
        label: str,
        tags: Sequence[str],
        parent: str = "",
        *,
        gently: bool = False,
        heed: Callable[[float], None] = lambda _share: None,
    ) -> Made:
        """Make a snapshot of a folder with all that is in it, under the folder's own name; `label` says whose it is. `heed` is
        told how much of it is done."""
        if not folder.is_dir():  # restic 0.14 makes no snapshot and is content
            raise StackdError("backup.volume.missing", f"there is no folder {folder}")
        words = ["backup", folder.name, "--host", label, *(word for tag in tags for word in ("--tag", tag))]
        try:
            given = (*words, "--parent", parent) if parent else words
            said = await self._make(*given, folder=folder.parent, gently=gently, heed=heed)
        except StackdError as error:
            if not parent or _UNKNOWN not in error.message:
                raise
            said, parent = await self._make(*words, folder=folder.parent, gently=gently, heed=heed), ""
        summary = next((one for one in reversed(said) if one.get("message_type") == "summary"), None)
        if summary is None:
            raise _failure("it made no snapshot")
        return Made(
            snapshot=summary["snapshot_id"],
            size_bytes=summary["total_bytes_processed"],
            added_bytes=summary["data_added"],
            changed=not parent or any(summary[key] for key in ("files_new", "files_changed", "dirs_new", "dirs_changed")),
        )

    async def _make(self, *words: str, folder: Path, gently: bool, heed: Callable[[float], None]) -> list[dict[str, Any]]:
        """Run a backup as long as it gets on."""
        loop, done = asyncio.get_running_loop(), 0.0

        def hear(share: float) -> None:
            nonlocal done
            if share != done:
                done = share
                patience.reschedule(loop.time() + STALLED_SECONDS)
            heed(share)

        try:
            async with asyncio.timeout(STALLED_SECONDS) as patience:
                return await self._run(*words, folder=folder, gently=gently, heed=hear)
        except TimeoutError:
            raise _failure(f"{self._repository.location} has taken nothing for {STALLED_SECONDS / 60:.0f} minutes") from None

    async def snapshots(self, label: str) -> tuple[Snapshot, ...]:
        """All that have this label."""
        said = await self._run("snapshots", "--no-lock", "--host", label)
        return tuple(
            Snapshot(id=one["short_id"], at=_instant(one["time"]), tree=one["tree"], tags=tuple(one.get("tags") or ()))
            for one in said
        )

    async def restore(self, snapshot: str, target: Path) -> None:
        """Lay out a snapshot in a new folder."""
        await self._run("restore", snapshot, "--target", str(target))

    async def forget(self, *snapshots: str) -> None:
        """Have these no longer. Waits for nobody: it fails while others use the repository."""
        await self._run("forget", *snapshots)

    async def prune(self) -> None:
        """Free the room of what no snapshot has any more. That takes a while, and nobody else can use the repository."""
        await self._run("prune", gently=True)

    async def _run(
        self,
        *words: str,
        folder: Path | None = None,
        gently: bool = False,
        heed: Callable[[float], None] = lambda _share: None,
    ) -> list[dict[str, Any]]:
        """Run a command; what it says as JSON, but for news of its progress. A server is asked first whether it is there."""
        if not self._has_answered:
            await self._ask("cat", "config", "--no-lock")
        return await self._try(*words, folder=folder, gently=gently, heed=heed)

    async def _try(
        self,
        *words: str,
        folder: Path | None = None,
        gently: bool = False,
        heed: Callable[[float], None] = lambda _share: None,
    ) -> list[dict[str, Any]]:
        """Wait for others who have the repository for themselves. A lock that a host has left behind which went down is no
        hindrance: restic knows those of others that still run."""
        loop = asyncio.get_running_loop()
        patient_until = loop.time() + (0 if words[0] in _IMPATIENT else LOCKED_SECONDS)
        for attempt in count():
            try:
                return await self._once(*words, folder=folder, gently=gently, heed=heed)
            except StackdError as error:
                if error.code != "backup.repository.locked" or (attempt and loop.time() >= patient_until):
                    raise
            await (asyncio.sleep(LOOK_AGAIN_SECONDS) if attempt else self._once("unlock"))
        raise AssertionError

    async def _once(
        self,
        *words: str,
        folder: Path | None = None,
        gently: bool = False,
        heed: Callable[[float], None] = lambda _share: None,
    ) -> list[dict[str, Any]]:
        if not is_installed():
            raise StackdError("backup.restic.missing", "restic is not installed on the node", hint="`apt install restic` there")
        options = ("--json", *(() if self._cache else ("--no-cache",)), *self._options)
        command = (*_BOUND, *(_GENTLE if gently else ()), RESTIC, *options, *words)
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            cwd=folder,
            env=self._environment(gently=gently),
            start_new_session=True,
            limit=_LINE_BYTES,
        )
        assert process.stdout is not None
        assert process.stderr is not None
        errors = asyncio.create_task(_end_of(process.stderr), name="restic's errors")
        said: list[dict[str, Any]] = []
        try:
            async for line in process.stdout:
                for one in _read(line):
                    if one.get("message_type") == "status":
                        heed(one.get("percent_done", 0.0))
                    else:
                        said.append(one)
            code, text = await process.wait(), await errors
        finally:
            errors.cancel()
            await _end(process)
        if code and not (gently and code == _UNREADABLE):
            raise _error(code, text)
        return said

    def _environment(self, *, gently: bool) -> dict[str, str]:
        repository = self._repository
        return {
            **{name: os.environ[name] for name in ("PATH", "HOME", "SSH_AUTH_SOCK", "TMPDIR") if name in os.environ},
            **(_MODEST if gently else {}),
            **dict(repository.variables),
            "RESTIC_REPOSITORY": repository.location,
            PASSWORD: repository.password,
            **({"RESTIC_CACHE_DIR": str(self._cache)} if self._cache else {}),
            "RESTIC_PROGRESS_FPS": "1",
        }


async def _end_of(stream: asyncio.StreamReader) -> str:
    """The last that was written to it."""
    text = b""
    while data := await stream.read(_WORDS_BYTES):
        text = (text + data)[-_WORDS_BYTES:]
    return text.decode(errors="replace")


async def _end(process: asyncio.subprocess.Process) -> None:
    """End it if it still runs: it gets a moment to take its lock away."""
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is not None:
            return
        process.send_signal(number)
        try:
            async with asyncio.timeout(_END_SECONDS):
                await process.wait()
        except TimeoutError:
            continue


def _read(line: bytes) -> list[dict[str, Any]]:
    """The records in a line; some commands say other things as well."""
    try:
        found = msgspec.json.decode(line)
    except msgspec.DecodeError:
        return []
    return [one for one in (found if isinstance(found, list) else [found]) if isinstance(one, dict)]


def _instant(text: str) -> Instant:
    return Instant(round(msgspec.convert(text, datetime).timestamp() * SECOND))


_MISSING = ("no such file or directory", "does not exist", "file does not exist", "not exist")
"""What is said where there is no repository yet; a server that doesn't answer says something else. S3 says the same of unknown
keys."""


def _error(code: int, text: str) -> StackdError:
    """What restic's last words mean; until 0.17 all failures have the code 1."""
    words = _fatal_words(text)
    if code == 12 or "wrong password" in words:
        return StackdError("backup.repository.password", "the password doesn't open the repository")
    locked = next((line for line in text.splitlines() if "already locked" in line), "")
    if code == 11 or locked:
        return StackdError("backup.repository.locked", f"others use the repository: {locked or words}", retry=Retry.LATER)
    if code == 10 or ("config file" in words and "Access Key" not in words and any(sign in words for sign in _MISSING)):
        hint = "if it lies on a disk that isn't mounted, mount it; `stackd backup target add` makes a new one"
        return StackdError("backup.repository.missing", "there is no repository of restic", hint=hint)
    if code == _UNREADABLE:
        return _failure(f"some files could not be read: {words}")
    return _failure(words or f"it ended with code {code}")


def _fatal_words(text: str) -> str:
    """What restic ended with, without its advice."""
    lines = [line for line in text.splitlines() if line.strip()]
    fatal = next((place for place, line in enumerate(lines) if line.startswith("Fatal:")), None)
    if fatal is not None:
        return lines[fatal].removeprefix("Fatal:").strip()
    last = lines[-1] if lines else ""
    if last.startswith("{"):
        return str(msgspec.json.decode(last).get("message", last)).removeprefix("Fatal:").strip()
    return last


def _failure(words: str) -> StackdError:
    return StackdError("backup.repository.failed", f"restic: {words}", retry=Retry.LATER)
