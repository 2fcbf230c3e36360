"""Places the secrets of a stack's builds in its commit (design/builds). Does no I/O of its own."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from stackd.base.errors import Problem
from stackd.gitops.trees.git_tree import GitTree
from stackd.spec.builds.recipe import BuildSecret
from stackd.spec.builds.secrets import MISSING, secrets_of
from stackd.spec.document import BuildDocument
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import split_key
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.load import LoadedStack


def recipe_secrets(stack: LoadedStack, build: BuildDocument, tree: GitTree) -> tuple[BuildSecret, ...]:
    """Return a build's secrets, with paths from the top of the repository. Raises StackdError."""
    return tuple(replace(secret, file=_from_top(tree, secret.file)) for secret in secrets_of(build, stack.build_secrets))


def encrypted_files(stack: LoadedStack, tree: GitTree) -> tuple[str, ...]:
    """Return the files in which a stack's build secrets are encrypted. In a context, each new value would cause a build."""
    paths = set()
    for origin in stack.build_secrets.values():
        if origin.content is None or not origin.content.encrypted:
            continue
        file, _ = split_key(origin.content.encrypted)
        paths.add(file)
        if origin.variable:  # the other environments have their values beside it
            folder = posixpath.dirname(file)
            names = (name for name in tree.names_in(folder) if name.startswith(VARIABLES_FILE))
            paths.update(posixpath.join(folder, name) for name in names if name.endswith(ENCRYPTED_SUFFIX))
    return tuple(sorted(_from_top(tree, path) for path in paths))


def missing_secret_warnings(stack: LoadedStack) -> Iterator[Problem]:
    """Yield a warning for each secret that only a caller's own build can have."""
    for key, origin in stack.build_secrets.items():
        if origin.content is None:
            message = f"a builder would lack a secret of {stack.spec.name}: {origin.lack}"
            command = "stackd secret encrypt"
            if origin.variable:
                file = stack.own_env_files.get(VARIABLES_FILE, VARIABLES_FILE) + ENCRYPTED_SUFFIX
                command = shlex.join(("stackd", "secret", "edit", posixpath.join(posixpath.dirname(stack.file), file)))
            hint = f"commit it with `{command}`, unless only `stackd sync --build` builds this stack"
            yield Problem(MISSING, message, stack.sources.position(f"secrets.{key}"), hint, severity="warning")


def _from_top(tree: GitTree, path: str) -> str:
    return posixpath.normpath(tree.from_top(path))
