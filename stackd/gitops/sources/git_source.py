"""Reads stacks from a git repository: polls a ref at an interval and reads its commit without a checkout.

A poll only asks for the ref's commit, and a commit is fetched only once, when the ref moves. A failure changes nothing: an
unreachable repository or a missing ref is an error, and is never taken to mean that all stacks were deleted.
"""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path

from stackd.base.errors import Position, Problem, StackdError
from stackd.base.refs import follows_tags
from stackd.base.time import SECOND, Duration
from stackd.gitops.builds.contexts import changed_code
from stackd.gitops.git.command import git_environment
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials
from stackd.gitops.git.merge import MergingMirror
from stackd.gitops.git.mirror import SUBMODULE, BlobReader, Commit, TreeEntry
from stackd.gitops.git.ref_check import RefCheck
from stackd.gitops.git.remote import validate_path, validate_ref, validate_remote
from stackd.gitops.git.signatures import UNSIGNED
from stackd.gitops.git.tag_selector import TAG_REFS, TagListing, parse_selector, validate_source_ref
from stackd.gitops.reader import StackReader
from stackd.gitops.snapshot import ChangedCode, OpenCommit, Preview, ReadResult, SourceSnapshot, StacksOf
from stackd.gitops.sources.ancestry import CommitGraph, descends_from
from stackd.gitops.sources.cluster_file import with_cluster_file
from stackd.gitops.sources.followed_tags import FindRunningTag, FollowedTags
from stackd.gitops.sources.kept_changes import keeps_change
from stackd.gitops.trees.git_tree import GitTree
from stackd.gitops.trees.mount_packing import MountPacker, MountStore
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import NO_ENVIRONMENT, NamedEnvironment
from stackd.spec.syntax.mounts import contents_of

FAILURES_PER_MIRROR = 3
"""Number of consecutive failures to fetch or read an existing commit before the mirror is recreated. A power failure may have
corrupted the mirror.
"""

MAX_SUBMODULES_LISTED = 3

MAX_OTHER_READERS = 8
"""Number of other environments and suffixes whose parsed stacks are kept."""

_COMMIT_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")


@dataclass(frozen=True, slots=True, kw_only=True)
class GitLocation:
    """The repository, ref and directory that stacks are deployed from, and how often to poll them.

    `ref` is a branch, tag, commit or selector of tags ("" is the remote's HEAD). `path` is a directory ("" is the root).
    `allow_local` permits repositories on this host. `signers` lists the allowed commit signers ("" requires no signature).
    """

    url: str
    ref: str = ""
    path: str = ""
    interval_ns: Duration = Duration(30 * SECOND)
    allow_local: bool = False
    signers: str = ""
    manages_cluster: bool = False


class GitSource:
    """Reads the stack files in a git repository for the GitOps sync loop, using a bare mirror under `home`.

    A stack file that uses a `${VAR}` from `environment` gets a warning unless it is in `allowed_variables` (None allows all).
    `count_stacks` is that of `StackReader`, and is called in a thread.
    The constructor raises StackdError `source.url.bad`, `source.url.secret`, `source.ref.bad` or `source.path.bad`.
    """

    def __init__(
        self,
        location: GitLocation,
        *,
        home: Path,
        environment: Mapping[str, str],
        allowed_variables: Container[str] | None = None,
        credentials: Credentials = NO_CREDENTIALS,
        mount_store: MountStore | None = None,
        named_environment: NamedEnvironment = NO_ENVIRONMENT,
        find_running_tag: FindRunningTag = lambda: None,
        count_stacks: Callable[[], int] | None = None,
    ) -> None:
        remote = validate_remote(location.url, allow_local=location.allow_local)
        self._ref = validate_source_ref(location.ref)
        self._path = validate_path(location.path)
        self._manages_cluster = location.manages_cluster
        self._signers = location.signers
        self._interval_seconds = location.interval_ns / SECOND
        self._root_name = posixpath.basename(self._path) or remote.name
        self._repository_name = remote.name
        self._git = MergingMirror(home, remote, credentials)
        self._ref_check = RefCheck(remote, credentials, git_environment(home, os.environ))
        self._tags: FollowedTags | None = None
        if follows_tags(self._ref):
            self._tags = FollowedTags(parse_selector(self._ref), self._git, self._ref_check, find_running_tag)
        self._refs: dict[str, str] = {}
        """The refs that were listed last, unless git has failed to list them since."""
        self._new_reader = partial(StackReader, environment, count_stacks=count_stacks)
        self._reader = self._new_reader(named_environment=named_environment)
        self._other_readers: dict[NamedEnvironment, tuple[StackReader, MountPacker | None]] = {}
        self._mount_store = mount_store
        self._packing = MountPacker(mount_store) if mount_store is not None else None
        self._allowed_variables = allowed_variables
        self._prepared = False
        self._failures = 0
        self._wanted = ""
        self._latest: SourceSnapshot | None = None

    async def snapshot(self, commit: str = "") -> SourceSnapshot:
        """Read the stack files in `commit`, or in the commit that the tracked ref points to. Raises StackdError `source.git.*`
        or `source.ref.*`.
        """
        began = time.monotonic_ns()
        wanted, commit = await self._resolve(commit or self._ref)
        if self._latest is None or self._latest.label != commit or not await self._mounts_are_stored(self._latest):
            fetched = await self._fetch_snapshot(wanted, commit)
            self._latest = replace(fetched, fetch_ns=Duration(time.monotonic_ns() - began))
        if self._tags is not None and wanted.startswith(TAG_REFS):
            self._wanted = wanted  # the same commit may have got another tag, and lost the first
            if (tag := wanted.removeprefix(TAG_REFS)) != self._latest.tag:
                self._latest = replace(self._latest, tag=tag)
        latest = self._latest
        if any(problem.code == UNSIGNED for problem in latest.problems):
            self._latest = None  # do not cache: the cause of the failed verification may be fixed on this host
        return latest

    def listed_tags(self) -> TagListing | None:
        """Return the release tags as they were last listed, or None unless they are followed."""
        return self._tags.listing if self._tags is not None else None

    async def merged(self, ref: str) -> Preview:
        """Read the stack files as they would be after merging `ref` into the tracked ref. Raises the errors of `snapshot` and
        of `MergingMirror.merge`.

        Nothing is merged into a release tag. There, a tag is read as it is, and a branch is merged into the default branch.
        """
        base, commit = await self._resolve(self._ref if self._tags is None else "")
        head, _ = await self._resolve(validate_ref(ref))
        if self._tags is not None and head.startswith(TAG_REFS):
            return Preview(await self.snapshot(head))
        merge = await self._git.merge(base, head, commit)
        reading = await asyncio.to_thread(self._read, entries := await self._git.tree(merge.tree))
        return Preview(self._snapshot_from(reading, entries, merge.head), merge.base.id)

    async def graph(self) -> CommitGraph:
        """Read the recent history of the tracked ref. Raises the errors of `snapshot`."""
        wanted, commit = await self._resolve(self._ref)
        await self._git.fetch(wanted, commit)  # which also selects the repository's hash function
        return await self._git.parents(wanted)

    async def _mounts_are_stored(self, snapshot: SourceSnapshot) -> bool:
        """Return True if this manager still has the archives from which nodes get the repository files that the stacks in
        `snapshot` bind-mount. The check also delays their expiry, since a commit may wait days to be deployed.
        """
        mount_store = self._mount_store
        specs = (service.task for stack in snapshot.stacks for service in stack.spec.services)
        names = {content for spec in specs for content in contents_of(spec)}
        return mount_store is None or not names or await asyncio.to_thread(lambda: all(map(mount_store.has, names)))

    async def changed(self) -> None:
        await asyncio.sleep(self._interval_seconds)

    async def open(self) -> None:
        """Prepare the mirror and the credentials, unless that is done. Raises StackdError `source.git.*`."""
        if not self._prepared:
            await self._git.prepare()
            self._prepared = True

    async def close(self) -> None:
        self._git.close()
        self._prepared = False

    async def _resolve(self, ref: str) -> tuple[str, str]:
        """Look up a branch, tag or commit on the remote, and return the ref to fetch and its commit ID. A branch
        takes precedence over a tag with the same name.
        """
        await self.open()
        if _COMMIT_ID.fullmatch(ref):
            return ref, ref
        if self._tags is not None and ref == self._ref:
            tag = await self._tags.choose()
            return TAG_REFS + tag.name, tag.commit
        names = ["HEAD"] if not ref else [ref] if ref.startswith("refs/") else [f"refs/heads/{ref}", f"refs/tags/{ref}"]
        refs = await self._list_refs(names)
        for name in names:
            if name in refs:
                return name, refs.get(f"{name}^{{}}", refs[name])
        message = (
            f'branch or tag "{ref}" not found in the repository' if ref else "the repository's HEAD does not point to a commit"
        )
        raise StackdError(
            "source.ref.missing", message, hint="push the ref, or use another one (a commit requires its full ID)"
        )

    async def _list_refs(self, names: Sequence[str]) -> dict[str, str]:
        if (refs := await self._ref_check.refresh(names, self._refs)) is not None:
            self._refs = refs
            return refs
        self._refs = {}
        self._refs = await self._git.remote_refs(*names, *(f"{name}^{{}}" for name in names))
        return self._refs

    async def _fetch_snapshot(self, wanted: str, commit: str) -> SourceSnapshot:
        if self._failures == FAILURES_PER_MIRROR:
            self._failures = 0
            await self._git.recreate()
        self._failures += 1
        self._wanted, fetched = wanted, await self._git.fetch(wanted, commit)
        if self._signers:
            self._failures = 0
            if (problem := await self._git.check_signature(fetched.id, self._signers)) is not None:
                return self._with_commit(SourceSnapshot(fetched.id, problems=(problem,)), fetched)
        snapshot = await self._snapshot_of(fetched)
        self._failures = 0
        return snapshot

    def _with_commit(self, snapshot: SourceSnapshot, commit: Commit) -> SourceSnapshot:
        async def commits_since(known: str) -> Sequence[Commit]:
            return tuple(reversed(await self._git.commits_between(self._wanted, known, commit.id)))

        graph: dict[str, list[str]] = {}

        async def has_ancestor(other: str) -> bool:
            if other in await self._git.parents_of(commit.id):
                return True
            if commit.id not in graph:  # a commit that waits is asked about at every poll
                graph.update(await self._git.parents(self._wanted))
            return descends_from(graph, commit.id, other)

        return replace(
            snapshot, author=commit.author, subject=commit.subject, descends_from=has_ancestor, commits_since=commits_since
        )

    async def _snapshot_of(self, commit: Commit) -> SourceSnapshot:
        entries = await self._git.tree(commit.id)
        snapshot = self._snapshot_from(await asyncio.to_thread(self._read, entries), entries, commit)
        trees: dict[str, str] = {}

        async def has_files_of(other: str) -> bool:
            for missing in {commit.id, other} - trees.keys():  # a commit that waits is asked about at every poll
                trees[missing] = await self._git.tree_id(self._wanted, missing)
            return bool(trees[other]) and trees[other] == trees[commit.id]

        return replace(snapshot, has_files_of=has_files_of)

    async def _changed_code(
        self, earlier: str, entries: Mapping[str, TreeEntry], stacks: Sequence[LoadedStack]
    ) -> Sequence[ChangedCode]:
        def compare(earlier_entries: Mapping[str, TreeEntry]) -> list[ChangedCode]:
            with self._git.blobs() as blobs:
                return changed_code(GitTree(entries, blobs), self._path, earlier_entries, stacks)

        earlier_entries = await self._stored_tree(earlier)
        return () if earlier_entries is None else await asyncio.to_thread(compare, earlier_entries)

    def _snapshot_from(self, reading: ReadResult, entries: Mapping[str, TreeEntry], commit: Commit) -> SourceSnapshot:
        warnings = (*reading.warnings, *_submodules(entries, self._path, reading), *self._variable_warnings(reading))
        kept: dict[tuple[str, str, str], bool | None] = {}

        async def has_change(name: str, before: str, after: str) -> bool | None:
            if (name, before, after) not in kept:  # a commit that waits is asked about at every poll
                stack = next(stack for stack in reading.stacks if stack.spec.name == name)
                kept[name, before, after] = await self._keeps_change(entries, stack, before, after)
            return kept[name, before, after]

        changes: dict[str, Sequence[ChangedCode]] = {}

        async def code_changed_since(other: str) -> Sequence[ChangedCode]:
            if other not in changes:  # a commit that waits is asked about at every poll
                changes[other] = await self._changed_code(other, entries, reading.stacks)
            return changes[other]

        snapshot = replace(
            reading.snapshot(commit.id),
            code_changed_since=code_changed_since,
            keeps_change=has_change,
            warnings=warnings,
            stacks_of=partial(self._stacks_of, entries),
            stacks_at=self._stacks_at,
            open_commit=partial(self._open_commit, entries),
            open_earlier=self._open_earlier,
            names_at=cache(partial(self._names_at, entries)),
        )
        return self._with_commit(snapshot, commit)

    async def _keeps_change(self, entries: Mapping[str, TreeEntry], stack: LoadedStack, before: str, after: str) -> bool | None:
        def compare(old: Mapping[str, TreeEntry], new: Mapping[str, TreeEntry]) -> bool:
            with self._git.blobs() as blobs:
                return keeps_change(GitTree(entries, blobs), self._path, stack, old, new)

        if not (_COMMIT_ID.fullmatch(before) and _COMMIT_ID.fullmatch(after)):
            return None
        try:
            return await asyncio.to_thread(compare, await self._earlier_tree(before), await self._earlier_tree(after))
        except StackdError:
            return None  # the commit may be the fix of an outage, so it must not wait for a warning

    async def _earlier_tree(self, commit: str) -> Mapping[str, TreeEntry]:
        if (entries := await self._stored_tree(commit)) is not None:
            return entries
        await self._git.fetch_beside({"refs/stackd/earlier": commit}, 1)
        return await self._git.tree(commit)

    @contextmanager
    def _open_commit(self, entries: Mapping[str, TreeEntry]) -> Iterator[tuple[Mapping[str, TreeEntry], BlobReader]]:
        with self._git.blobs() as blobs:
            yield entries, blobs

    async def _open_earlier(self, commit: str) -> OpenCommit | None:
        if not _COMMIT_ID.fullmatch(commit):
            return None
        return partial(self._open_commit, await self._earlier_tree(commit))

    def _names_at(self, entries: Mapping[str, TreeEntry], path: str, environment: NamedEnvironment) -> set[str]:
        """Return the names of the stacks below `path`. A stack with errors counts under the name that its path gives it."""
        reader, store = self._new_reader(named_environment=environment), self._mount_store
        with self._git.blobs() as blobs:
            tree = GitTree(entries, blobs, path, MountPacker(store) if store else None)
            try:
                found = reader.read(tree, posixpath.basename(path) or self._repository_name)
            except StackdError as error:
                if error.code != "source.unreadable":
                    raise
                return set()  # the commit doesn't have that directory
        names = {one.path: one.name + environment.suffix for one in found.files}
        return set((names | {one.file: one.spec.name for one in found.stacks}).values())

    async def _stacks_at(self, commit: str) -> StacksOf | None:
        entries = await self._stored_tree(commit)
        return None if entries is None else partial(self._stacks_of, entries)

    async def _stored_tree(self, commit: str) -> Mapping[str, TreeEntry] | None:
        if not _COMMIT_ID.fullmatch(commit):
            return None
        try:
            return await self._git.tree(commit)
        except StackdError as error:
            if error.code != "source.git.failed":
                raise
            return None  # another leader has fetched it, or `git gc` has removed it

    def _stacks_of(self, entries: Mapping[str, TreeEntry], environment: NamedEnvironment) -> tuple[LoadedStack, ...]:
        """Read a tree for another environment. Its reader is taken out meanwhile, because it is not thread-safe."""
        store, known = self._mount_store, self._other_readers.pop(environment, None)
        reader, packer = known or (self._new_reader(named_environment=environment), MountPacker(store) if store else None)
        with self._git.blobs() as blobs:
            stacks = reader.read(GitTree(entries, blobs, self._path, packer), self._root_name).stacks
        if len(self._other_readers) < MAX_OTHER_READERS:
            self._other_readers[environment] = reader, packer
        return stacks

    def _variable_warnings(self, reading: ReadResult) -> list[Problem]:
        """Return a warning for each `${VAR}` that a stack file takes from the daemon's environment although the cluster's
        settings do not list it as allowed.

        Anyone with push access can read such variables, and another leader may have different values.
        """
        allowed_variables = self._allowed_variables
        if allowed_variables is None:
            return []
        uses = [
            (file, name)
            for file, names in reading.variables_used.items()
            for name in sorted(names)
            if name not in allowed_variables
        ]
        return [
            Problem(
                "source.variable.unnamed",
                f"{file} uses ${name} from the daemon's environment",
                Position(file),
                f"add env:{name} to the source's own allowlist, or else run `stackd cluster update --allow-add env:{name}`",
                severity="warning",
            )
            for file, name in uses
        ]

    def _read(self, entries: Mapping[str, TreeEntry]) -> ReadResult:
        with self._git.blobs() as blobs:
            reading = self._reader.read(tree := GitTree(entries, blobs, self._path, self._packing), self._root_name)
            return with_cluster_file(reading, tree.files("")) if self._manages_cluster else reading


def _submodules(entries: Mapping[str, TreeEntry], path: str, reading: ReadResult) -> list[Problem]:
    """Return a warning if the deployed directory contains git submodules, since the user may expect their stacks to be
    deployed.
    """
    found = [
        entry_path
        for entry_path in reading.unseen
        if (one := entries.get(posixpath.join(path, entry_path))) and one.mode == SUBMODULE
    ]
    if not found:
        return []
    names = ", ".join(sorted(found)[:MAX_SUBMODULES_LISTED]) + (" and others" if len(found) > MAX_SUBMODULES_LISTED else "")
    message = f"stacks in submodules are not deployed: {names}"
    hint = "commit their files directly, or use --path to select a directory without submodules"
    return [Problem("source.submodule.ignored", message, Position(sorted(found)[0]), hint, severity="warning")]
