"""Says when the checkout has commits that its source lacks. It asks only the local repository, and changes no result."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from stackd.api.views import SourceView
from stackd.cli.local_repository import git_lines, has_fetched
from stackd.cli.render.humanize import count
from stackd.gitops.git.remote import repository_of

_HEADS = "refs/heads/"


class _Followed(NamedTuple):
    """The branch that a source follows. `remote` is "" if the source reads the checkout itself."""

    source: SourceView
    remote: str
    branch: str

    @property
    def ref(self) -> str:
        return f"refs/remotes/{self.remote}/{self.branch}" if self.remote else _HEADS + self.branch


def warn_of_unpushed(top: Path, sources: Sequence[SourceView]) -> None:
    """Print a warning for each branch that `sources` follow, and that lacks commits of the checkout `top`."""
    followed = [found for source in sources for found in _followed_by(top, source)]
    current = _first_line(top, "symbolic-ref", "--quiet", "HEAD").removeprefix(_HEADS)
    # Somebody who works on staging's branch knows that production's lacks the commits.
    meant = [found for found in followed if found.branch == current] or followed
    for found in {found.ref: found for found in reversed(meant)}.values():
        if lacking := _lacking_commits(top, found):
            newest = _first_line(top, "log", "-1", "--no-show-signature", '--format=%h "%s"')
            shown = "".join(filter(str.isprintable, newest))
            what = f"source {found.source.name} lacks {count(lacking, 'commit')} of this checkout, up to {shown}"
            click.echo(f"warning: {what}\n  hint: {_remedy(top, found, current)}", err=True)


def _followed_by(top: Path, source: SourceView) -> Iterator[_Followed]:
    """Yield the branch that a source follows, if the checkout knows it. A tag or a commit has none."""
    if source.tag or source.after:  # it lags behind on purpose
        return
    remote = _remote_of(top, source)
    if remote is None:
        return
    branch = source.ref.removeprefix(_HEADS)
    if branch in ("", "HEAD"):
        branch = _default_branch(top, source, remote)
    found = _Followed(source, remote, branch)
    if branch and git_lines(top, "show-ref", "--verify", found.ref):
        yield found


def _remote_of(top: Path, source: SourceView) -> str | None:
    """Return the remote that a source reads, "" if it reads the checkout itself, or None if that can't be told."""
    location = repository_of(source.location)
    urls = dict(line.rpartition(" (")[0].partition("\t")[::2] for line in git_lines(top, "remote", "--verbose"))
    names = [name for name, url in urls.items() if repository_of(url) == location]
    if not names and location == repository_of(str(top)):  # only now, because `shop` and `shop.git` compare as equal
        return ""
    names = names or list(urls)
    if "origin" in names:
        return "origin"
    return names[0] if len(names) == 1 else None


def _default_branch(top: Path, source: SourceView, remote: str) -> str:
    prefix = f"refs/remotes/{remote}/" if remote else _HEADS
    if head := _first_line(top, "symbolic-ref", "--quiet", f"{prefix}HEAD" if remote else "HEAD"):
        return head.removeprefix(prefix)
    # Only a clone records the remote's default. A repository that was created here and pushed doesn't.
    branches = [ref.removeprefix(prefix) for ref in git_lines(top, "for-each-ref", "--format=%(refname)", prefix)]
    if len(branches) > 1 and has_fetched(top, source.seen):
        containing = git_lines(top, "for-each-ref", "--format=%(refname)", f"--contains={source.seen}", prefix)
        branches = [ref.removeprefix(prefix) for ref in containing] or branches
    if len(branches) > 1:
        branches = [branch for branch in branches if branch in ("main", "master")]
    return branches[0] if len(branches) == 1 else ""


def _lacking_commits(top: Path, followed: _Followed) -> int:
    """Count the commits that were neither pushed from here nor seen by the source, to which others may have pushed them."""
    known = [f"^{followed.ref}"]
    if has_fetched(top, followed.source.seen):
        known.append(f"^{followed.source.seen}")
    return int(_first_line(top, "rev-list", "--count", "HEAD", *known, "--") or 0)


def _remedy(top: Path, followed: _Followed, current: str) -> str:
    remote, branch = followed.remote, followed.branch
    push = shlex.join(("git", "push", remote, branch))
    if current == branch:
        return f"run `{push}`"
    commit = current or _first_line(top, "rev-parse", "--short", "HEAD")
    steps = [shlex.join(("git", "switch", branch)), shlex.join(("git", "merge", commit))]
    if remote:
        steps.append(push)
    return f"the source follows the branch {branch}; to deploy {commit}, run `{' && '.join(steps)}`"


def _first_line(top: Path, *arguments: str) -> str:
    return next(iter(git_lines(top, *arguments)), "")
