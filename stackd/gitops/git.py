"""A bare mirror of one remote, behind one small class, and never a checkout.

No worktree means no hooks, no filters, no links that lead out, no half-written files. What is fetched is one commit without
its history, and without files that are larger than anything that is ever read. A fetch that is cut off leaves nothing behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from stackd.base.errors import Problem, Retry, StackdError
from stackd.gitops.command import GitCommand, printable
from stackd.gitops.credentials import NO_CREDENTIALS, Credentials
from stackd.gitops.remote import Remote
from stackd.gitops.signatures import keep_signers, unsigned

OLDEST_GIT = (2, 30)

TIMEOUT_SECONDS = 300.0
"""For one fetch; a server that sends less than 1 KiB/s for half a minute is given up on earlier."""

FETCHES_PER_CLEANING = 100
"""Each fetch of a shallow commit leaves a small pack behind; after so many they are repacked and old commits dropped."""

TIP = "refs/stackd/tip"
"""Where in the mirror the fetched commit stands."""

MOST_COMMITS = 50
"""How far back a branch is looked through for commits that came together."""

LARGEST_FILE_BYTES = 32 * 1024 * 1024
"""Larger ones are not fetched, where the server can leave them out: nothing reads them, and no task can mount them."""

FILES = ("100644", "100755")
LINK = "120000"
SUBMODULE = "160000"
"""How git calls the kinds of entries."""

ASKED_AT_ONCE = 500
"""Objects whose names fit into a pipe (64 KiB): git may wait for us to read before it reads on."""

_OBJECT_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_VERSION = re.compile(r"git version (\d+)\.(\d+)")
_LEFTOVERS = ("*.lock", "tmp_*")

_FETCHED = ("--quiet", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules")
_LOGGED = ("--no-show-signature", "--format=%H%x00%an <%ae>%x00%s")


@dataclass(frozen=True, slots=True)
class Commit:
    """A commit, and who made it why."""

    id: str
    author: str
    subject: str


@dataclass(frozen=True, slots=True)
class TreeEntry:
    """A file of a commit. `mode` is git's: 100644, 100755, 120000 (link) or 160000 (submodule). `size` is beyond every limit if
    the file was too large to be fetched."""

    mode: str
    object_id: str
    size: int


class Git:
    """One remote and its mirror below `home`, a folder of its own. One command at a time; nobody else uses the mirror."""

    def __init__(
        self,
        home: Path,
        remote: Remote,
        credentials: Credentials = NO_CREDENTIALS,
        *,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> None:
        self._home = home
        self._mirror = home / "mirror.git"
        self._remote = remote
        self._git = GitCommand(home, remote, credentials, timeout_seconds=timeout_seconds)
        self._hash = ""
        self._fetches = 0

    async def prepare(self) -> None:
        """Make the mirror, or find it. One that git doesn't take for a repository any more is made anew: it holds nothing
        that can't be fetched again. Raises StackdError `source.git.missing` or `source.git.old`."""
        self._home.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._git.configure()
        check_version((await self._git.run("--version")).decode(errors="replace"))
        if self._mirror.exists():
            try:
                self._hash = (await self._run("rev-parse", "--show-object-format")).decode().strip()
                return
            except StackdError as exc:
                if exc.code != "source.git.failed":
                    raise
        await self.renew()

    def close(self) -> None:
        """Forget the credentials, until `prepare` is called again."""
        self._git.close()

    async def renew(self, object_hash: str = "sha1") -> None:
        """An empty mirror in place of what is there."""
        if self._mirror.exists():
            shutil.rmtree(self._mirror)
        await self._git.run("init", "--quiet", "--bare", "--template=", f"--object-format={object_hash}", str(self._mirror))
        self._hash = object_hash

    async def remote_refs(self, *patterns: str) -> dict[str, str]:
        """The remote's refs that match exactly, with the commits they point to (a signed tag's is under `NAME^{}`)."""
        output = await self._run("ls-remote", "--quiet", "--end-of-options", self._remote.url, *patterns)
        lines = (line.partition("\t") for line in output.decode(errors="replace").splitlines())
        return {name: commit for commit, _, name in lines if _OBJECT_ID.fullmatch(commit)}

    async def fetch(self, wanted: str, expected: str) -> Commit:
        """Fetch a ref or a commit without its history; the commit it has led to. `expected` is the id that was seen
        last: its length says how the repository names its objects."""
        object_hash = "sha256" if len(expected) == 64 else "sha1"
        if object_hash != self._hash:
            await self.renew(object_hash)
        self._clear()
        try:
            await self._run(
                "fetch", *_FETCHED, "--depth=1", "origin", f"+{wanted}:{TIP}", partial=True, file_limit_bytes=self._room()
            )
        except BaseException:
            self._clear()
            raise
        self._fetches += 1
        if self._fetches % FETCHES_PER_CLEANING == 0:
            await self._run("gc", "--quiet", "--prune=now", partial=True)
        (commit,) = _commits(await self._run("log", "-1", *_LOGGED, TIP))
        return commit

    async def overtaken(self, wanted: str, known: str, present: str) -> list[Commit]:
        """What a branch has between the commits `known` and `present`, the latest first; nothing if it doesn't lead from one to
        the other within MOST_COMMITS steps. `wanted` is what was fetched last."""
        about = (await self._run("cat-file", "commit", present)).partition(b"\n\n")[0]
        parents = [line[len("parent ") :].decode() for line in about.splitlines() if line.startswith(b"parent ")]
        if parents[:1] in ([], [known]):
            return []
        # In a place of its own: whoever has a commit is taken to have its files, too.
        place = self._home / "line.git"
        options = ("--git-dir", str(place))
        try:
            object_hash = f"--object-format={self._hash}"
            await self._git.run("init", "--quiet", "--bare", "--template=", object_hash, str(place))
            there = (*options, *self._origin("tree:0"))
            await self._git.run("fetch", *_FETCHED, f"--depth={MOST_COMMITS}", "origin", f"+{wanted}:{TIP}", options=there)
            line = _commits(await self._git.run("log", "--first-parent", *_LOGGED, TIP, options=options))
        finally:
            await asyncio.to_thread(shutil.rmtree, place, ignore_errors=True)
        places = {commit.id: index for index, commit in enumerate(line)}
        return line[places[present] + 1 : places[known]] if places.keys() >= {present, known} else []

    async def unsigned(self, commit: str, signers: str) -> Problem | None:
        """What is wrong with the commit if none of `signers` has signed it. Raises StackdError if that can't be told."""
        options = await asyncio.to_thread(keep_signers, self._home, signers)
        try:
            await self._git.run("verify-commit", commit, options=(*self._there(), *options))
        except StackdError as exc:
            if exc.code == "source.git.failed":
                return unsigned(commit, exc)
            raise
        return None

    async def tree(self, commit: str) -> dict[str, TreeEntry]:
        """Every file of a commit by its path from the top."""
        output = await self._run("ls-tree", "-r", "-z", "-l", "--full-tree", commit)
        entries: dict[str, TreeEntry] = {}
        for record in output.decode(errors="surrogateescape").split("\0"):
            about, tab, path = record.partition("\t")
            if tab:
                mode, _, object_id, size = about.split()
                entries[path] = TreeEntry(mode, object_id, int(size) if size.isdigit() else sys.maxsize)
        return entries

    @contextlib.contextmanager
    def blobs(self) -> Iterator[BlobReader]:
        """Contents from the mirror. Blocking, for use in a thread; the disk is local and nothing is fetched."""
        process = self._git.pipe(*self._there(), "cat-file", "--batch")
        try:
            yield BlobReader(process)
        finally:
            process.kill()
            process.communicate()

    async def _run(self, *arguments: str, partial: bool = False, file_limit_bytes: int | None = None) -> bytes:
        """The output of a command on the mirror. A `partial` one is told that what the mirror lacks is with the remote; the
        others must never go there for it."""
        options = (*self._there(), *(self._origin(f"blob:limit={LARGEST_FILE_BYTES + 1}") if partial else ()))
        return await self._git.run(*arguments, options=options, file_limit_bytes=file_limit_bytes)

    def _origin(self, without: str) -> Iterator[str]:
        """The remote as git's options name it, `without` some of what it has."""
        for key, value in (("url", self._remote.url), ("promisor", "true"), ("partialCloneFilter", without)):
            yield from ("-c", f"remote.origin.{key}={value}")

    def _there(self) -> tuple[str, ...]:
        return "--git-dir", str(self._mirror)

    def _room(self) -> int:
        """How large a pack may get: the log of the cluster is on the same disk."""
        return shutil.disk_usage(self._home).free // 2

    def _clear(self) -> None:
        """A git that was killed leaves its locks and half a pack behind, and nobody else has a right to one here."""
        for pattern in _LEFTOVERS:
            for path in self._mirror.rglob(pattern):
                path.unlink(missing_ok=True)


def _commits(logged: bytes) -> list[Commit]:
    """What `git log` says in the form _LOGGED."""
    lines = (line.split("\0", 2) for line in logged.decode(errors="replace").strip().split("\n"))
    return [Commit(id=commit, author=printable(author), subject=printable(subject)) for commit, author, subject in lines]


class BlobReader:
    """A running `git cat-file --batch`."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._owed = 0
        """Answers that nobody has read yet."""

    def read(self, object_id: str) -> bytes:
        """The whole object; the caller has checked its size. Raises StackdError `source.git.failed`."""
        return next(self.read_all((object_id,)))

    def read_all(self, object_ids: Sequence[str]) -> Iterator[bytes]:
        """Several, one after the other: git reads ahead while they are used. Raises the same."""
        for begin in range(0, len(object_ids), ASKED_AT_ONCE):
            asked = object_ids[begin : begin + ASKED_AT_ONCE]
            self._ask(asked)
            yield from map(self._answer, asked)

    def _ask(self, object_ids: Sequence[str]) -> None:
        while self._owed:
            self._answer("")  # whoever asked has given up
        stdin = self._process.stdin
        assert stdin is not None
        try:
            stdin.write("".join(f"{object_id}\n" for object_id in object_ids).encode())
            stdin.flush()
            self._owed = len(object_ids)
        except BrokenPipeError as exc:
            raise StackdError("source.git.failed", "git cat-file has ended early", retry=Retry.LATER) from exc

    def _answer(self, object_id: str) -> bytes:
        stdout = self._process.stdout
        assert stdout is not None
        self._owed -= 1
        header = stdout.readline().split()
        if len(header) != 3:
            raise StackdError("source.git.failed", f"the mirror lacks object {object_id}", retry=Retry.LATER)
        size = int(header[2])
        return stdout.read(size + 1)[:size]


def check_version(said: str) -> None:
    """Raise StackdError("source.git.old") if what `git --version` says is too old for us."""
    found = _VERSION.match(said)
    if found and (int(found[1]), int(found[2])) < OLDEST_GIT:
        oldest = ".".join(map(str, OLDEST_GIT))
        raise StackdError("source.git.old", f"this host has {printable(said.strip())}", hint=f"install git {oldest} or newer")
