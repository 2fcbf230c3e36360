"""Decrypts the secrets of a build just before the leader sends it to the builder. Nothing stores them (design/builds).

`sync --build` never gets these secrets from the leader, because every deployer could then read them.
"""

from __future__ import annotations

from stackd.base.errors import SpecErrors, StackdError, Unavailable
from stackd.engine.state.model.builds import Build
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.builds.builders import runnable_builds
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.spec.builds.recipe import DIGITS, SecretValues
from stackd.spec.builds.secrets import MISSING
from stackd.spec.stack import StackSpec

MAX_TOTAL_BYTES = 1024 * 1024
"""Maximum size of a build's secrets. They share one message with the list of its files."""


def open_secrets(view: View, sealer: BlobSealer, build: Build, snapshot: SourceSnapshot) -> SecretValues | None:
    """Return the secrets that a commit has for a build, decrypted with the keys of its source.

    Raises Unavailable unless the build has passed its gates with that commit, and StackdError if a value is missing.
    """
    if not build.recipe.secrets:
        if origin_of_source(view, build.source) is None:
            return None
        return SecretValues(scope=_cache_scope(view, sealer, build), values=())
    stack = next((stack for stack in snapshot.stacks if stack.spec.name == build.stack), None)
    if stack is None or not _may_run(view, build, snapshot.label):
        raise Unavailable("source.starting", f"commit {snapshot.label[:12]} hasn't been cleared for the build's secrets")
    contents = []
    for secret in build.recipe.secrets:
        origin = stack.build_secrets[secret.key]
        if origin.content is None:
            hint = f"commit it with `stackd secret encrypt`, or build with your own value: `stackd sync {build.source} --build`"
            if (preview := origin_of_source(view, build.source)) is not None:
                hint = f"commit a value for previews with `stackd secret encrypt --environment {preview.settings.key}`"
            raise StackdError(MISSING, f"the build lacks a secret: {origin.lack}", hint=hint)
        contents.append(origin.content)
    encrypted = StackSpec(name=build.stack, secrets=tuple(contents), variable_files=stack.spec.variable_files)
    try:
        (plain,) = SopsDecryptor(lambda: view, sealer).decrypt((encrypted,), KeyUser(build.source))
    except SpecErrors as error:
        problem = error.problems[0]
        raise StackdError(problem.code, f"{problem.position}: {problem.message}", hint=problem.hint) from None
    if sum(len(secret.data) for secret in plain.secrets) > MAX_TOTAL_BYTES:
        message = f"the build's secrets exceed {MAX_TOTAL_BYTES} bytes"
        raise StackdError("build.secret.bad", message, hint="let the build download large files with a token")
    values = ((secret.id, opened.data) for secret, opened in zip(build.recipe.secrets, plain.secrets, strict=True))
    return SecretValues(scope=_cache_scope(view, sealer, build), values=tuple(values))


def _cache_scope(view: View, sealer: BlobSealer, build: Build) -> str:
    """Return the name of a build's own cache. A preview always needs one, also for its RUN steps: their cached results
    depend on its cache mounts, which their keys leave out.
    """
    owner: tuple[object, ...] = (build.source, build.stack, [secret.key for secret in build.recipe.secrets])
    if (preview := origin_of_source(view, build.source)) is not None:
        owner += (preview.id,)
    return sealer.secret_digest(b"build cache" + ascii(owner).encode())[-DIGITS:]


def _may_run(view: View, build: Build, commit: str) -> bool:
    """Check the gates again, because a running job follows its source to a commit whose secrets nobody may have approved."""
    source = view.sources.get(build.source)
    if source is None or build not in runnable_builds(view, source):
        return False
    return commit == (build.hotfix if build.is_wanted_by_hotfix else build.commit)
