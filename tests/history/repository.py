"""Reads the commits of a git repository without checking them out, and runs git for the replay's own repository."""

import os
import re
import subprocess
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath

REGULAR_FILES = ("100644", "100755")
SKIPPED_FOLDER = re.compile(r"\..*|tests?|e2e|examples?|fixtures|node_modules")
GENERIC_NAME = re.compile(r"((docker-)?compose|(docker-)?(compose-)?stack)")


def git(folder, *arguments):
    """Run git without the configuration of the user and the host, and return its output."""
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
    identity = ("-c", "user.name=replay", "-c", "user.email=replay@example.org")
    command = ["git", *identity, "-C", str(folder), *arguments]
    return subprocess.check_output(command, env=environment).decode(errors="replace")


@dataclass(frozen=True)
class Commit:
    """A commit of the original repository. `blobs` has the ID of each regular file's content, by path."""

    id: str
    subject: str
    blobs: dict[str, str]

    def stack_files(self, patterns):
        """Return the paths that match one of the patterns, except those of tests, examples and hidden folders."""
        paths = [PurePosixPath(path) for path in self.blobs if any(fnmatch(path, pattern) for pattern in patterns)]
        return [path for path in paths if not any(map(SKIPPED_FOLDER.fullmatch, path.parent.parts))]


class Repository:
    def __init__(self, path: Path):
        self._path = path
        self._texts = {}

    def commits(self, last):
        """Yield `last` and its first parents, newest first."""
        for line in git(self._path, "log", "--first-parent", "--no-show-signature", "--format=%H %s", last, "--").splitlines():
            commit_id, _, subject = line.partition(" ")
            yield Commit(commit_id, subject, self._blobs(commit_id))

    def text(self, blob):
        if blob not in self._texts:
            self._texts[blob] = git(self._path, "cat-file", "blob", blob)
        return self._texts[blob]

    def _blobs(self, commit_id):
        blobs = {}
        for entry in git(self._path, "ls-tree", "-r", "-z", commit_id).split("\0")[:-1]:
            fields, _, path = entry.partition("\t")
            mode, _, blob = fields.split()
            if mode in REGULAR_FILES:
                blobs[path] = blob
        return blobs


def stack_name(path: PurePosixPath):
    """Name a stack after its file, or after the folder if the file has a name such as compose.yaml."""
    name = path.stem
    if GENERIC_NAME.fullmatch(name):
        name = path.parent.name or "root"
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")
