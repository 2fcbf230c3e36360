"""Commits and pushes an image edit, with the user's own git configuration and credentials.

A push is never forced and a commit is never rebased. If the branch has moved, the edit is made again on its new tip, so there
are no conflicts, and what is pushed has been verified.
"""

from __future__ import annotations

import os
import random
import re
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.cli.core.errors import Superseded
from stackd.cli.image_edit.edit import ImageEdit, write_files
from stackd.images.reference import split_version
from stackd.util.retry import Backoff

PUSH_ATTEMPTS = 20
"""An attempt is repeated only if another push has succeeded, so this many pipelines can push at once."""

GIT_TIMEOUT_SECONDS = 300

_DEFAULT_IDENTITY = ("-c", "user.name=stackd", "-c", "user.email=stackd@localhost")
_SHORTEST_ID = 7
_HEX_DIGITS = re.compile(r"[0-9a-f]+")
_NO_MATCHING_REF = 2
_URL_LOGIN = re.compile(r"(?<=://)[^/\s]*@")


class Checkout:
    """The git checkout that contains `folder`. All methods raise StackdError."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._folder = Path(self._git("rev-parse", "--show-toplevel"))

    def head(self) -> str:
        return self._git("rev-parse", "HEAD")

    def commit(self, edit: ImageEdit, message: str) -> None:
        """Write an edit and commit only its files. If that fails, the files are restored."""
        for path in edit.files:
            if self._git("status", "--porcelain", "--ignored", "--untracked-files=all", "--", str(path)):
                problem = f"cannot commit the image: {os.path.relpath(path)} has uncommitted changes, or git doesn't track it"
                raise StackdError("image.set.uncommitted", problem, hint="commit or restore the file first")
        if not edit.contents:
            return
        originals = {path: path.read_bytes() for path in edit.contents}
        identity = _DEFAULT_IDENTITY if self._run("var", "GIT_COMMITTER_IDENT").returncode else ()
        write_files(edit.contents)
        try:
            self._git("commit", "--only", "--message", message, "--", *map(str, edit.contents), options=identity)
        except BaseException:
            write_files(originals)
            raise

    def push(self, prepare: Callable[[], ImageEdit], message: str, branch: str, notify: Callable[[str], None]) -> ImageEdit:
        """Fast-forward to the remote branch, commit the edit that `prepare` makes there, and push it. If the push fails, the
        commit is undone. A `branch` that the remote lacks is created from the checkout's commit.
        """
        remote, ref = self._destination(branch)
        started_at, backoff = self.head(), Backoff(0.2, 3.0, random.random)
        is_new = bool(branch) and self._lacks(remote, ref)
        tip = self._branch_point(remote) if is_new else self._fast_forward(remote, ref)
        for _ in range(PUSH_ATTEMPTS):
            edit = prepare()
            self._check_not_outdated(edit, started_at, partial(self._deepen, remote, ref))
            self.commit(edit, message)
            if not edit.contents:
                return edit
            try:
                self._git("push", "--no-follow-tags", "--", remote, f"HEAD:{ref}")
            except StackdError:
                self._git("reset", "--soft", tip)
                self._git("checkout", tip, "--", *map(str, edit.contents))
                if is_new and self._lacks(remote, ref):
                    raise
                is_new = False
                time.sleep(backoff.next_delay())
                rejected_at, tip = tip, self._fast_forward(remote, ref)
                if tip == rejected_at:
                    raise
                notify(f"Another push came first; repeating the edit on {tip[:8]}.")
            else:
                if is_new:
                    notify(f"Created the branch {branch} on {_URL_LOGIN.sub('', remote)}.")
                return edit
        raise StackdError("image.set.git", f"cannot push: {ref} has moved {PUSH_ATTEMPTS} times", hint="run the command again")

    def _destination(self, branch: str) -> tuple[str, str]:
        """Return the remote and the ref to push to. A branch is pushed under its own name, whichever branch it tracks."""
        current = self._git("branch", "--show-current")
        if not (branch or current):
            raise StackdError("image.set.branch", "cannot push: the checkout is not on a branch", hint="add --branch NAME")
        ref = f"refs/heads/{branch or current}"
        if self._run("check-ref-format", ref).returncode:
            raise StackdError("image.set.branch", f'cannot push: "{branch}" is not a valid branch name')
        return self._run("config", f"branch.{current}.remote").stdout.strip() or "origin", ref

    def _lacks(self, remote: str, ref: str) -> bool:
        return self._run("ls-remote", "--exit-code", "--", remote, ref).returncode == _NO_MATCHING_REF

    def _branch_point(self, remote: str) -> str:
        """Return the checkout's commit, once it is known that a new branch there publishes no other work."""
        if not self._git("for-each-ref", "--contains", "HEAD", f"refs/remotes/{remote}"):
            self._fetch_descendant(remote, "HEAD")
        return self.head()

    def _fast_forward(self, remote: str, ref: str) -> str:
        tip = self._fetch_descendant(remote, ref)
        self._git("merge", "--ff-only", tip)
        return tip

    def _fetch_descendant(self, remote: str, ref: str) -> str:
        """Fetch a ref and return its commit, which must contain the checkout's."""
        self._git("fetch", "--no-tags", "--", remote, ref)
        tip = self._git("rev-parse", "FETCH_HEAD")
        if not self._is_ancestor("HEAD", tip):
            self._deepen(remote, ref)
            if not self._is_ancestor("HEAD", tip):
                branch = "the default branch" if ref == "HEAD" else ref.removeprefix("refs/heads/")
                message = f"cannot push only the image: the checkout has commits that are not on {branch}"
                raise StackdError("image.set.branch", message, hint="run `git push` first, or leave out --push")
        return tip

    def _deepen(self, remote: str, ref: str) -> None:
        """Fetch the history that a shallow checkout lacks. Without it, git takes related commits for unrelated ones."""
        if self._git("rev-parse", "--is-shallow-repository") == "true":
            self._git("fetch", "--no-tags", "--unshallow", "--", remote, ref)

    def _check_not_outdated(self, edit: ImageEdit, started_at: str, deepen: Callable[[], None]) -> None:
        """Refuse to let a slow pipeline replace the build of a commit that came after its own. Only tags that contain commit
        IDs have such an order.
        """
        if self.head() == started_at:
            return
        for before, after in dict.fromkeys((one.before, one.after) for one in edit.changes):
            theirs = self._commit_in_tag(before)
            if not theirs or self._is_ancestor(theirs, started_at):
                continue
            deepen()
            ours = self._commit_in_tag(after)
            if ours and self._is_ancestor(ours, theirs) and not self._is_ancestor(theirs, started_at):
                message = f"cannot set {after}: another pipeline has set {before}, which was built from a later commit"
                raise Superseded(
                    "image.set.outdated", message, hint="to go back to the older build, run the command again here"
                )

    def _commit_in_tag(self, image: str) -> str:
        """Return the commit whose ID is part of an image's tag, or "". A date or a word such as "build" may touch the ID, so
        the longest start or end of a run of hex digits that names a commit counts.
        """
        runs = _HEX_DIGITS.findall(split_version(image)[1].partition("@")[0].lower())
        parts = (part for run in runs for size in range(_SHORTEST_ID, len(run) + 1) for part in (run[:size], run[-size:]))
        if not (names := [f"{part}^{{commit}}" for part in sorted(parts, key=len, reverse=True)]):
            return ""
        return self._git("rev-list", "--no-walk=unsorted", "--ignore-missing", *names, "--").partition("\n")[0]

    def _is_ancestor(self, older: str, newer: str) -> bool:
        return not self._git("rev-list", "--max-count=1", f"{newer}..{older}", "--")

    def _git(self, command: str, *arguments: str, options: tuple[str, ...] = ()) -> str:
        done = self._run(*options, command, *arguments)
        if done.returncode:
            lines = (
                " ".join(line.split()) for line in (done.stderr or done.stdout).splitlines() if not line.startswith("hint:")
            )
            reason = _URL_LOGIN.sub("", "; ".join(filter(None, lines))) or f"exit status {done.returncode}"
            raise StackdError("image.set.git", f"git {command} failed: {reason}")
        return done.stdout.strip()

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["git", "--literal-pathspecs", "-C", str(self._folder), *arguments]
        try:
            return subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                errors="replace",
                timeout=GIT_TIMEOUT_SECONDS,
                check=False,
            )
        except FileNotFoundError as error:
            raise StackdError("image.set.git", "cannot commit the image: git is not installed", hint="install git") from error
        except subprocess.TimeoutExpired as error:
            raise StackdError("image.set.git", f"git did not finish within {GIT_TIMEOUT_SECONDS} seconds") from error
