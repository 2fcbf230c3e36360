"""The user's git checkout. git runs with the user's own settings, credentials and hooks."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from stackd.base.errors import Refused, StackdError
from stackd.cli.checkout import DigestOnlyStore, untracked_paths
from stackd.cli.commands.objects.sops_files import replace_file
from stackd.cli.local_commit import open_commit
from stackd.cli.local_repository import git_lines, repository_root
from stackd.cli.ssh_remotes import repositories_at
from stackd.gitops.trees.mount_packing import MountPacker
from stackd.launch.repository import Repository
from stackd.util.input_files import read_path

_CLUSTER_SETTING = "stackd.launched"
_COMMIT_MESSAGE = "Deploy with stackd"
_PUSH_FIELDS = ("push:remotename", "push:remoteref", "push", "upstream:remotename", "upstream:remoteref", "upstream")
_HEADS = "refs/heads/"


@contextmanager
def open_repository(top: Path, commit: str) -> Iterator[Repository]:
    """Yield a commit of the checkout `top`, for the analysis. Raises NotFound."""
    with open_commit(top, commit) as (tree, _):
        yield Repository(tree.with_files({}, MountPacker(DigestOnlyStore())), untracked_paths(top))


class Checkout:
    """The checkout that contains `folder`, and the remote branch to which it pushes. Raises Refused if it can't be deployed."""

    def __init__(self, folder: Path) -> None:
        top = repository_root(folder)
        if top is None:
            raise _unusable(f"{folder} is not in a git repository", "run the command in a checkout of your application")
        self.top = top
        self.local_branch = self._value("symbolic-ref", "--quiet", "HEAD").removeprefix(_HEADS)
        if not self.local_branch or not self.head():
            raise _unusable("the checkout is on no branch with a commit", "commit your files, or run `git switch BRANCH`")
        if self._value("rev-parse", "--quiet", "--verify", "MERGE_HEAD"):
            raise _unusable("a merge is in progress", "finish it, or run `git merge --abort`")
        self._pushed = ""
        self._rival = ""
        """The tracked branch of another name, if git refuses to choose between that and `branch`."""
        self._find_push_target()

    def _find_push_target(self) -> None:
        """Ask git where `git push` sends the branch. One that was never pushed goes under its own name."""
        own = _HEADS + self.local_branch
        pattern = "%00".join(f"%({field})" for field in _PUSH_FIELDS)
        line = self._value("for-each-ref", f"--format={pattern}", own)
        self.remote, ref, tracking, upstream_remote, upstream_ref, upstream_tracking = line.split("\0")
        if self.remote in ("", "."):
            remotes = git_lines(self.top, "remote")
            self.remote = remotes[0] if len(remotes) == 1 else "origin"
        if not ref and self.remote == upstream_remote:  # git names the ref only for a configured refspec
            if tracking and tracking == upstream_tracking:
                ref = upstream_ref
            elif not tracking and upstream_ref != own:
                self._rival = upstream_ref.removeprefix(_HEADS)
        self.branch = ref.removeprefix(_HEADS) if ref.startswith(_HEADS) else self.local_branch
        self.url = self._value("remote", "get-url", "--", self.remote)
        self._read_from = self.remote
        pushed = git_lines(self.top, "remote", "get-url", "--push", "--all", "--", self.remote)
        if pushed and self.url not in pushed and not any(repositories_at(self.url) & repositories_at(url) for url in pushed):
            self.url = pushed[0]  # the remote fetches from another repository
            self._read_from = self.url

    def head(self) -> str:
        return self._value("rev-parse", "--quiet", "--verify", "HEAD")

    def git_directory(self) -> Path:
        return Path(self._run("rev-parse", "--absolute-git-dir").removesuffix("\n"))

    def read(self, path: str) -> bytes | None:
        """Return a file of the working tree, or None if there is none."""
        return read_path(self.top / path) if (self.top / path).is_file() else None

    def changed(self) -> list[str]:
        """Return the files that differ from the last commit, including new ones that git doesn't ignore."""
        listed = self._run("diff", "-z", "--name-only", "HEAD") + self._run("ls-files", "-z", "--others", "--exclude-standard")
        return sorted(filter(None, listed.split("\0")))

    def ignored(self, paths: Iterable[str]) -> list[str]:
        """Return those of `paths` that git's ignore rules match."""
        return [path for path in paths if git_lines(self.top, "check-ignore", "--", path)]

    def fetch(self) -> None:
        """Learn what the remote's branch has. Raises StackdError."""
        if not self.url:
            raise _unusable("the repository has no remote that a server could follow", "run `git remote add origin URL`")
        ref = f"refs/heads/{self.branch}"
        if self._run("ls-remote", "--", self._read_from, ref):
            self._run("fetch", "--quiet", "--no-tags", "--", self._read_from, ref)
            self._pushed = self._value("rev-parse", "FETCH_HEAD")
        elif rival := self._rival:
            cause = f"{self.local_branch} tracks {self.remote}/{rival}, and `git push` doesn't choose between the two names"
            own = shlex.join(("git", "push", "-u", self.remote, self.branch))
            raise _unusable(cause, f"to deploy {rival}, run `git config push.default upstream`; for a new branch, run `{own}`")

    def default_branch(self) -> str:
        """Return the branch that a source without a ref follows."""
        found = re.match(r"ref: refs/heads/(\S+)", self._run("ls-remote", "--symref", "--", self._read_from, "HEAD"))
        return found[1] if found else self.branch

    def remote_has(self, path: str) -> bool:
        return bool(self._pushed and self._value("ls-tree", self._pushed, "--", path))

    def check_can_push(self) -> None:
        """Raise StackdError unless git can commit, and the remote's branch has nothing that the checkout lacks."""
        if self._pushed and self._value("rev-list", "-1", f"HEAD..{self._pushed}"):
            raise _unusable(f"{self.remote}/{self.branch} has commits that the checkout lacks", "run `git pull`")
        if not self._value("var", "GIT_COMMITTER_IDENT"):
            raise _unusable("git doesn't know who you are", "set user.name and user.email with `git config`")

    def unpushed(self) -> list[str]:
        """Return the ID and the subject of each commit that a push would publish."""
        return git_lines(self.top, "log", "--format=%h %s", self._unpushed_range(), "--")

    def unpushed_launches(self) -> list[str]:
        """Return the IDs of the commits that a launch has made, and that a push would publish."""
        return self._run("rev-list", "--abbrev-commit", f"--grep={_COMMIT_MESSAGE}", self._unpushed_range(), "--").split()

    def last_launch(self, overlay: str) -> str:
        """Return the last commit in which a launch has written an overlay, or else the one that has added it."""
        newest = ("log", "-1", "--no-show-signature", "--format=%H")
        own = self._value(*newest, f"--grep={_COMMIT_MESSAGE}", "--", overlay)
        return own or self._value(*newest, "--diff-filter=A", "--", overlay) or self.head()

    def written_by(self, commit: str, suffix: str) -> dict[str, bytes]:
        """Return the files with a `suffix` that a commit has added or changed, by path."""
        listed = self._run("diff-tree", "-r", "-z", "--root", "--no-commit-id", "--name-only", "--diff-filter=d", commit, "--")
        paths = [path for path in listed.split("\0") if path.endswith(suffix)]
        return {path: os.fsencode(self._run("cat-file", "blob", f"{commit}:{path}")) for path in paths}

    def commit(self, files: Mapping[str, bytes], message: str = _COMMIT_MESSAGE) -> None:
        """Write these files in order and commit them, and nothing else that is staged."""
        for path, data in files.items():
            (self.top / path).parent.mkdir(parents=True, exist_ok=True)
            replace_file(self.top / path, data)
        self._run("add", "--force", "--", *files)
        self._run("commit", "--quiet", "--only", "--message", message, "--", *files)

    def push(self) -> None:
        options = [] if self._value("config", f"branch.{self.local_branch}.merge") else ["--set-upstream"]
        try:
            self._run("push", "--quiet", *options, "--", self.remote, f"HEAD:refs/heads/{self.branch}")
        except StackdError as error:
            if "[remote rejected]" in error.message:  # git doesn't translate this
                proposal = shlex.join(("git", "push", self.remote, "HEAD:refs/heads/stackd-launch"))
                pull = shlex.join(("git", "pull", "--rebase", self.remote, self.branch))
                error.hint = (
                    f"if {self.branch} is protected, run `{proposal}`, and merge that branch with a pull request; "
                    f"then run `{pull}`, and `stackd launch` again"
                )
            raise

    def launched_cluster(self) -> str:
        """Return the ID of the cluster for which a launch has last committed here, which tells a retry from a move."""
        return self._value("config", "--local", _CLUSTER_SETTING)

    def remember_cluster(self, cluster: str) -> None:
        self._run("config", "--local", _CLUSTER_SETTING, cluster)

    def _unpushed_range(self) -> str:
        return f"{self._pushed}..HEAD" if self._pushed else "HEAD"

    def _value(self, *arguments: str) -> str:
        return "".join(git_lines(self.top, *arguments)[:1])

    def _run(self, *arguments: str) -> str:
        command = ["git", "-C", str(self.top), *arguments]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode:
            cause = " ".join((done.stderr or done.stdout).decode(errors="replace").split())
            hint = "correct that, and run `stackd launch` again"
            raise StackdError("launch.git", f"git {arguments[0]} failed: {cause}", hint=hint)
        return os.fsdecode(done.stdout)


def _unusable(cause: str, hint: str) -> Refused:
    return Refused("launch.git", f"cannot launch: {cause}", hint=hint)
