"""Helpers that `test_context.py` shares with other tests."""

import hashlib

from stackd.gitops.git.mirror import TreeEntry
from stackd.gitops.trees.git_tree import GitTree


class Commit:
    """A commit in memory. A file is its text, a pair of mode and text, or a TreeEntry without content."""

    def __init__(self, files):
        self.objects = {}
        self.reads = []
        self.tree = GitTree({path: self._store(file) for path, file in files.items()}, self)

    def _store(self, file):
        if isinstance(file, TreeEntry):
            return file
        mode, text = ("100644", file) if isinstance(file, str) else file
        object_id = hashlib.sha256(text.encode()).hexdigest()
        self.objects[object_id] = text.encode()
        return TreeEntry(mode, object_id, len(text))

    def read(self, object_id):
        return self.objects[object_id]

    def read_all(self, object_ids):
        self.reads += map(self.read, object_ids)
        return map(self.read, object_ids)
