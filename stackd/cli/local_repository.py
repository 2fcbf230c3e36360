"""Identifies the git repository that contains a local folder."""

from __future__ import annotations

import subprocess
from pathlib import Path

from stackd.cli.ssh_remotes import repositories_at
from stackd.gitops.git.remote import repository_of


def repository_root(folder: Path) -> Path | None:
    """Return the root of the git repository that contains the absolute path `folder`, or None."""
    return next((candidate for candidate in (folder, *folder.parents) if (candidate / ".git").exists()), None)


def repositories_of(top: Path) -> set[str]:
    """Return the local repository `top` and its remotes, in the form of `repository_of`."""
    urls = {line.partition("\t")[2].rpartition(" (")[0] for line in git_lines(top, "remote", "--verbose")}
    return {repository_of(str(top)), *remotes_of(top)}.union(*map(repositories_at, filter(None, urls)))


def remotes_of(top: Path) -> tuple[str, ...]:
    """Return the hosts and paths of a repository's remotes, without their credentials."""
    lines = git_lines(top, "config", "--get-regexp", r"^remote\..*\.url$")
    return tuple(sorted({repository_of(line.split(" ", 1)[-1]) for line in lines}))


def has_fetched(top: Path, commit: str) -> bool:
    """Return True if a repository has a commit already. A partial clone asks its remote in most other commands."""
    return bool(commit and git_lines(top, "rev-list", "--missing=allow-any", "-1", "--end-of-options", commit, "--"))


def git_lines(top: Path, *arguments: str) -> list[str]:
    """Return the lines that a git command prints, or none if it fails."""
    try:
        done = subprocess.run(["git", "-C", str(top), *arguments], stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:
        return []
    return [] if done.returncode else done.stdout.decode(errors="replace").splitlines()
