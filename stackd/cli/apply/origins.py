"""Finds the repository and commit of each stack file, by which the cluster recognizes another project or an older commit."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

from stackd.api.control.service import StackOrigin
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.time import SECOND, Instant
from stackd.cli.local_repository import git_lines, remotes_of, repository_root
from stackd.cli.stack_loading import StackFile
from stackd.engine.state.values.notices import ANCESTORS_KEPT, AppliedCommit

ALLOW_OLDER_COMMIT = "STACKD_ALLOW_OLDER_COMMIT"

_COMMIT = re.compile(rf"^commit ([0-9a-f]{{{COMMIT_DIGITS}}})", re.MULTILINE)
_PARENT = re.compile(rf"^parent ([0-9a-f]{{{COMMIT_DIGITS}}})", re.MULTILINE)
_TIME = re.compile(r"^committer .*> ([1-8]?\d{1,9}) \S+$", re.MULTILINE)
"""Matches the times that fit an Instant."""


def stack_origins(files: Iterable[StackFile]) -> tuple[StackOrigin, ...]:
    """Return the origins of those files that are inside a repository."""
    remotes = cache(remotes_of)
    commit = cache(checked_out_commit)
    origins = []
    for file in files:
        if file.inputs is None:
            continue
        top = repository_root(Path(file.folder).resolve())
        if top is not None:
            origins.append(
                StackOrigin(
                    stack=file.spec.name,
                    checkout=str(top),
                    remotes=remotes(top),
                    is_name_guessed=file.is_name_guessed,
                    commit=commit(top),
                )
            )
    return tuple(origins)


def allows_older_commit(environment: Mapping[str, str]) -> bool:
    """Return True if the variable for `--allow-older-commit` is set, which works in a CI job whose script is as old."""
    return environment.get(ALLOW_OLDER_COMMIT, "").lower() in ("1", "true", "yes")


def checked_out_commit(top: Path) -> AppliedCommit | None:
    """Return a repository's HEAD, or None without one or without git. The raw format has the parents of a shallow clone too."""
    log = "\n".join(git_lines(top, "rev-list", "--format=raw", f"--max-count={ANCESTORS_KEPT}", "HEAD", "--"))
    commits = _COMMIT.findall(log)
    times = [Instant(int(seconds) * SECOND) for seconds in _TIME.findall(log)]
    if not commits or len(times) != len(commits):
        return None
    head, *listed = commits
    unlisted = sorted(set(_PARENT.findall(log)).difference(commits))
    known_since = min(times) if unlisted else Instant(0)
    return AppliedCommit(id=head, committed_at=times[0], ancestors=(*listed, *unlisted), known_since=known_since)
