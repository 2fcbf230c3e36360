"""A bare git mirror of one remote.

There is no checkout, so there are no hooks, filters, escaping symlinks or half-written files. A fetch gets one commit without
history, and omits blobs that are too large to ever be read. An interrupted fetch leaves nothing behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from pathlib import Path

from stackd.base.errors import Problem, Retry, StackdError
from stackd.gitops.git.command import GitCommand, no_space_error, printable
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials
from stackd.gitops.git.remote import Remote
from stackd.gitops.git.signatures import install_signers, unsigned_problem

MIN_GIT_VERSION = (2, 30)

TIMEOUT_SECONDS = 300.0
"""Timeout for one fetch. The fetch is aborted earlier if the server sends less than 1 KiB/s for 30 seconds."""

FETCHES_PER_GC = 100
"""Fetches after which the mirror is recreated. Each leaves a commit behind, which `git gc` keeps in a partial clone."""

TIP = "refs/stackd/tip"
"""The ref in the local git mirror that points to the fetched commit."""

MAX_HISTORY_DEPTH = 50
"""Maximum history depth that is searched for commits skipped between two polls."""

MAX_GRAPH_DEPTH = 500
"""Maximum history depth that is searched for the commit of `stackd sync --commit`."""

MAX_BLOB_BYTES = 32 * 1024 * 1024
"""Maximum size of a fetched blob, if the server supports filters. Larger files are never read and cannot be mounted."""

FILES = ("100644", "100755")
LINK = "120000"
SUBMODULE = "160000"
"""git's modes for tree entries."""

CAT_FILE_BATCH_SIZE = 500
"""Number of object IDs per request to `git cat-file`. They must fit in a pipe buffer (64 KiB), because git may block until its
output is read.
"""

MIN_FILES_TO_DIFF = 1000
"""Minimum number of files at which a commit is diffed against the previous one instead of listed in full. Listing fewer is
faster than starting git again.
"""

MAX_DIFF_BYTES = 16 * 1024
"""Maximum total length of the changed paths that are listed one by one. They must fit on a command line."""

_OBJECT_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_VERSION = re.compile(r"git version (\d+)\.(\d+)")
_LEFTOVERS = ("*.lock", "tmp_*")

TREE_OPTIONS = ("-r", "-z", "-l", "--full-tree")
_FETCH_OPTIONS = ("--quiet", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules")
_DIFF_OPTIONS = ("-r", "-z", "--name-only", "--no-renames", "--ignore-submodules=none")
_LOG_OPTIONS = ("--no-show-signature", "--format=%H%x00%an <%ae>%x00%s")


@dataclass(frozen=True, slots=True)
class Commit:
    """A git commit's ID, author and subject line."""

    id: str
    author: str
    subject: str


@dataclass(frozen=True, slots=True)
class TreeEntry:
    """A file in a commit.

    `mode` is the git mode: 100644, 100755, 120000 (symlink) or 160000 (submodule). `size` exceeds every limit if the blob was
    too large to fetch.
    """

    mode: str
    object_id: str
    size: int


class GitMirror:
    """A git remote and its local bare mirror in the dedicated directory `home`. Owns the mirror, and runs one git command at a
    time.
    """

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
        self._listed: tuple[str, Mapping[str, TreeEntry]] = ("", {})
        """The commit that was listed last, and its files."""

    async def prepare(self) -> None:
        """Open or create the mirror. A corrupt mirror is recreated, since everything in it can be fetched again.

        Raises StackdError `source.git.missing`, `source.git.old` or `source.git.no_space`.
        """
        try:
            self._home.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._git.configure()
        except OSError as error:
            if error.errno == errno.ENOSPC:
                raise no_space_error(self._home) from error
            raise
        check_version((await self._git.run("--version")).decode(errors="replace"))
        if self._mirror.exists():
            try:
                self._hash = (await self._run("rev-parse", "--show-object-format")).decode().strip()
                shallow = self._mirror / "shallow"  # has a line for each commit that was fetched before a restart
                self._fetches = shallow.read_bytes().count(b"\n") if shallow.exists() else 0
                return
            except StackdError as exc:
                if exc.code != "source.git.failed":
                    raise
        await self.recreate()

    def close(self) -> None:
        """Close the in-memory git credential files until `prepare` is called again."""
        self._git.close()

    async def recreate(self, object_hash: str = "sha1") -> None:
        """Replace the local git mirror with an empty repository."""
        if self._mirror.exists():
            shutil.rmtree(self._mirror)
        await self._git.run("init", "--quiet", "--bare", "--template=", f"--object-format={object_hash}", str(self._mirror))
        self._hash, self._listed, self._fetches = object_hash, ("", {}), 0

    async def remote_refs(self, *patterns: str) -> dict[str, str]:
        """Return the commit ID for each remote ref that matches exactly. A signed tag's commit is under `NAME^{}`."""
        options = _listing_options(patterns)
        output = await self._run("ls-remote", "--quiet", *options, "--end-of-options", self._remote.url, *patterns)
        lines = (line.partition("\t") for line in output.decode(errors="replace").splitlines())
        return {name: commit for commit, _, name in lines if _OBJECT_ID.fullmatch(commit)}

    async def fetch(self, wanted: str, expected: str) -> Commit:
        """Fetch the ref or commit `wanted` into the local mirror without history, and return the fetched commit.

        `expected` is the commit ID that the remote last reported for it. Only its length is used, to tell whether the
        repository uses SHA-1 or SHA-256.
        """
        await self.fetch_refs({TIP: wanted}, expected, 1)
        return await self.commit_at(TIP)

    async def fetch_refs(self, refs: Mapping[str, str], expected: str, depth: int) -> None:
        """Fetch the last `depth` commits of remote refs, which `refs` gives by local name. `expected` is as for `fetch`."""
        object_hash = "sha256" if len(expected) == 64 else "sha1"
        if object_hash != self._hash or self._fetches + 1 >= FETCHES_PER_GC:
            await self.recreate(object_hash)
        await self.fetch_beside(refs, depth)

    async def fetch_beside(self, refs: Mapping[str, str], depth: int) -> None:
        """Fetch like `fetch_refs`, but keep all that the mirror has, since its last commit is in use."""
        self._remove_leftovers()
        try:
            await self._run(
                "fetch",
                *_FETCH_OPTIONS,
                f"--depth={depth}",
                "origin",
                *(f"+{wanted}:{name}" for name, wanted in refs.items()),
                partial=True,
                file_limit_bytes=self._max_pack_bytes(),
            )
        except BaseException:
            self._remove_leftovers()
            raise
        self._fetches += 1

    async def commit_at(self, ref: str) -> Commit:
        """Return the commit that a ref of the local mirror points to."""
        (commit,) = _parse_log(await self._run("log", "-1", *_LOG_OPTIONS, ref))
        return commit

    async def commits_between(self, wanted: str, known: str, present: str) -> list[Commit]:
        """Return the commits after `known` and before `present` on the remote ref `wanted`, newest first. They were pushed
        between two polls and so never deployed on their own.

        The result is empty if `known` is not an ancestor of `present` within MAX_HISTORY_DEPTH commits.
        """
        if (await self.parents_of(present))[:1] in ([], [known]):
            return []
        line = _parse_log(await self._remote_log(wanted, MAX_HISTORY_DEPTH, "--first-parent", *_LOG_OPTIONS))
        indexes = {commit.id: index for index, commit in enumerate(line)}
        return line[indexes[present] + 1 : indexes[known]] if indexes.keys() >= {present, known} else []

    async def parents_of(self, commit: str) -> list[str]:
        """Return the parents of a fetched commit, without contacting the remote."""
        header = (await self._run("cat-file", "commit", commit)).partition(b"\n\n")[0]
        return [line[len("parent ") :].decode() for line in header.splitlines() if line.startswith(b"parent ")]

    async def tree_id(self, wanted: str, commit: str) -> str:
        """Return the ID of a commit's tree, or "" if it is neither in the mirror nor a recent commit of the ref `wanted`."""
        if not _OBJECT_ID.fullmatch(commit):
            return ""
        if fetched := await self._run("log", "-1", "--ignore-missing", "--format=%T", commit, "--"):
            return fetched.decode().strip()
        lines = (await self._remote_log(wanted, MAX_HISTORY_DEPTH, "--format=%H %T")).decode().splitlines()
        return dict(map(str.split, lines)).get(commit, "")

    async def parents(self, wanted: str) -> dict[str, list[str]]:
        """Return the parents of the last MAX_GRAPH_DEPTH commits of the remote ref `wanted`."""
        lines = (await self._remote_log(wanted, MAX_GRAPH_DEPTH, "--format=%H %P")).decode().splitlines()
        return {commit: parents for commit, *parents in map(str.split, lines)}

    async def _remote_log(self, wanted: str, depth: int, *log_options: str) -> bytes:
        # Use a separate repository: git assumes that a repository with a commit also has its files.
        git_dir = self._home / "line.git"
        options = ("--git-dir", str(git_dir))
        try:
            object_hash = f"--object-format={self._hash}"
            await self._git.run("init", "--quiet", "--bare", "--template=", object_hash, str(git_dir))
            remote_options = (*options, *self._remote_options("tree:0"))
            await self._git.run(
                "fetch", *_FETCH_OPTIONS, f"--depth={depth}", "origin", f"+{wanted}:{TIP}", options=remote_options
            )
            return await self._git.run("log", *log_options, TIP, options=options)
        finally:
            await asyncio.to_thread(shutil.rmtree, git_dir, ignore_errors=True)

    async def check_signature(self, commit: str, signers: str) -> Problem | None:
        """Return a problem if the commit is not signed by one of `signers`. Raises StackdError if the check cannot run."""
        options = await asyncio.to_thread(install_signers, self._home, signers)
        try:
            await self._git.run("verify-commit", commit, options=(*self._git_dir_options(), *options))
        except StackdError as exc:
            if exc.code == "source.git.failed":
                return unsigned_problem(commit, exc)
            raise
        return None

    async def tree(self, commit: str) -> Mapping[str, TreeEntry]:
        """Return all files of a commit, keyed by path from the repository root. `commit` is the ID of a commit or tree.

        In a large repository, only the files that differ from the previous call's commit are read from git.
        """
        earlier, known = self._listed
        changed = await self._changed_paths(earlier, commit) if len(known) >= MIN_FILES_TO_DIFF else None
        if changed is None:
            entries = await self._list_files(commit)
        else:
            entries = dict(known)
            for path in changed:
                entries.pop(path, None)
            entries |= await self._list_files(commit, *changed) if changed else {}
        self._listed = commit, entries
        return entries

    async def _changed_paths(self, earlier: str, commit: str) -> list[str] | None:
        """Return the paths of the files that differ between two commits, or None if they are many or unknown. Paths
        beyond ASCII count as unknown, because the locale decides how they are passed back to git.
        """
        try:
            output = await self._run("diff-tree", *_DIFF_OPTIONS, earlier, commit, "--")
        except StackdError as exc:
            if exc.code != "source.git.failed":
                raise
            return None  # `git gc` has removed the earlier commit
        return output.decode().split("\0")[:-1] if len(output) <= MAX_DIFF_BYTES and output.isascii() else None

    async def _list_files(self, commit: str, *paths: str) -> dict[str, TreeEntry]:
        """Return the files of a commit that are at or below `paths`, or all files without any."""
        literal = (f":(literal){path}" for path in paths)
        return parse_tree(await self._run("ls-tree", *TREE_OPTIONS, commit, "--", *literal))

    @contextlib.contextmanager
    def blobs(self) -> Iterator[BlobReader]:
        """Yield a reader for the mirror's blobs. Reads block, so use a thread. They are local and never fetch."""
        process = self._git.pipe(*self._git_dir_options(), "cat-file", "--batch")
        try:
            yield BlobReader(process)
        finally:
            process.kill()
            process.communicate()

    async def _run(self, *arguments: str, partial: bool = False, file_limit_bytes: int | None = None) -> bytes:
        """Run a git command on the local bare mirror and return its output.

        With `partial`, git is told that the mirror is a partial clone of the remote, which lacks very large blobs. Without it,
        git cannot download missing objects on demand, which other commands must never do.
        """
        options = (*self._git_dir_options(), *(self._remote_options(f"blob:limit={MAX_BLOB_BYTES + 1}") if partial else ()))
        return await self._git.run(*arguments, options=options, file_limit_bytes=file_limit_bytes)

    def _remote_options(self, object_filter: str) -> Iterator[str]:
        """Yield the `-c` options that define the remote as a promisor with the given partial clone filter."""
        for key, value in (("url", self._remote.url), ("promisor", "true"), ("partialCloneFilter", object_filter)):
            yield from ("-c", f"remote.origin.{key}={value}")

    def _git_dir_options(self) -> tuple[str, ...]:
        return "--git-dir", str(self._mirror)

    def _max_pack_bytes(self) -> int:
        """Return the maximum size of a packfile that `git fetch` may write: half of the free space, because the Raft log is on
        the same disk.
        """
        return shutil.disk_usage(self._home).free // 2

    def _remove_leftovers(self) -> None:
        """Remove lock files and partial packs left by a killed git. This is safe because no other process uses the mirror."""
        for pattern in _LEFTOVERS:
            for path in self._mirror.rglob(pattern):
                path.unlink(missing_ok=True)


def parse_tree(output: bytes) -> dict[str, TreeEntry]:
    """Parse the output of `git ls-tree` with TREE_OPTIONS."""
    entries: dict[str, TreeEntry] = {}
    for record in output.decode(errors="surrogateescape").split("\0"):
        header, tab, path = record.partition("\t")
        if tab:
            mode, _, object_id, size = header.split()
            entries[path] = TreeEntry(mode, object_id, int(size) if size.isdigit() else sys.maxsize)
    return entries


def _listing_options(patterns: Sequence[str]) -> list[str]:
    """Return the options with which a server leaves out the other kinds of refs, such as one for every past pull request.

    git applies patterns only to what it has received, and has no such option for HEAD.
    """
    options = {"refs/heads/": "--heads", "refs/tags/": "--tags"}
    if not all(pattern.startswith(tuple(options)) for pattern in patterns):
        return []
    return [option for prefix, option in options.items() if any(pattern.startswith(prefix) for pattern in patterns)]


def _parse_log(output: bytes) -> list[Commit]:
    """Parse `git log` output in the _LOG_OPTIONS format."""
    lines = (line.split("\0", 2) for line in output.decode(errors="replace").strip().split("\n"))
    return [Commit(id=commit, author=printable(author), subject=printable(subject)) for commit, author, subject in lines]


class BlobReader:
    """Reads blobs through a running `git cat-file --batch` process."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._pending = 0
        """Number of `git cat-file` responses that have not been read yet."""

    def read(self, object_id: str) -> bytes:
        """Return a blob's content. The caller must check its size first. Raises StackdError `source.git.failed`."""
        return next(self.read_all((object_id,)))

    def read_all(self, object_ids: Sequence[str]) -> Iterator[bytes]:
        """Yield the contents of several blobs in order, while git reads ahead. Raises StackdError `source.git.failed`."""
        for batch in batched(object_ids, CAT_FILE_BATCH_SIZE):
            self._request(batch)
            yield from map(self._read_response, batch)

    def _request(self, object_ids: Sequence[str]) -> None:
        while self._pending:
            self._read_response("")  # discard the response to an abandoned request
        stdin = self._process.stdin
        assert stdin is not None
        try:
            stdin.write("".join(f"{object_id}\n" for object_id in object_ids).encode())
            stdin.flush()
            self._pending = len(object_ids)
        except BrokenPipeError as exc:
            raise StackdError("source.git.failed", "git cat-file exited unexpectedly", retry=Retry.LATER) from exc

    def _read_response(self, object_id: str) -> bytes:
        stdout = self._process.stdout
        assert stdout is not None
        self._pending -= 1
        header = stdout.readline().split()
        if len(header) != 3:
            raise StackdError("source.git.failed", f"object {object_id} is missing from the git mirror", retry=Retry.LATER)
        size = int(header[2])
        return stdout.read(size + 1)[:size]


def git_version(output: str) -> tuple[int, int]:
    """Parse the output of `git --version`. An unknown format counts as the oldest supported version."""
    found = _VERSION.match(output)
    return (int(found[1]), int(found[2])) if found else MIN_GIT_VERSION


def check_version(output: str) -> None:
    """Raise StackdError `source.git.old` if the output of `git --version` shows an unsupported version."""
    if git_version(output) < MIN_GIT_VERSION:
        oldest = ".".join(map(str, MIN_GIT_VERSION))
        raise StackdError(
            "source.git.old", f"git on this host is too old: {printable(output.strip())}", hint=f"install git {oldest} or newer"
        )
