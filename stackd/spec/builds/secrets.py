"""Finds what the names in a stack's `build.secrets` stand for (design/builds). Nothing here decrypts. No I/O of its own."""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.base.errors import StackdError
from stackd.base.records import Record
from stackd.spec.builds.recipe import BuildSecret
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import BuildDocument, FileObjectDocument, StackDocument
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.variables import Variables
from stackd.spec.load_context import LoadContext, layered
from stackd.spec.nodes import shortened
from stackd.spec.resolve.built_images import keys_used_by_builds
from stackd.spec.resolve.contents import Contents
from stackd.spec.resolve.variable_secrets import mark_variables
from stackd.spec.stack import SecretSpec

MISSING = "build.secret.missing"

MAX_SECRETS = 64
"""Maximum number of secrets in one build. Each is an open file."""

_ID = re.compile(r"[\w./-]{1,255}", re.ASCII)


class SecretOrigin(Record):
    """A top-level secret that a build uses. `file` has its value or its `variable`, and is a path as errors show it.

    `content` is as the stack has it, and so may be encrypted. Without it, `lack` says why: a caller may still have a value.
    """

    variable: str
    file: str
    content: SecretSpec | None
    lack: str = ""


def find_origins(document: StackDocument, context: LoadContext, variables: Variables) -> dict[str, SecretOrigin]:
    """Return the stack's own secrets that its builds name, by key."""
    problems = Problems()
    environment = variables if context.builds else variables.in_files  # a source's build gets nothing of the daemon
    contents = Contents(context.files, environment, PathProblems(problems, SourceMap()), may_be_empty=True)
    origins = {}
    for key in sorted(keys_used_by_builds(document) & document.secrets.keys()):
        item = document.secrets[key]
        if item.external or item.driver or item.template_driver:
            continue
        known = set(problems.errors())
        data = contents.of("secrets", key, item)
        lack = next((error.message for error in problems.errors() if error not in known), "")
        file = _file_of(item, context, variables)
        if item.file and not (data or lack):  # a file's error is reported only once
            lack = f'file "{file}" is empty or missing'
        content = None
        if not lack:
            secret = SecretSpec(name=key, data=data, encrypted=file if key in contents.encrypted else "")
            content = mark_variables(secret, variables.encrypted)
        origins[key] = SecretOrigin(variable=item.environment, file=file, content=content, lack=lack)
    return origins


def _file_of(item: FileObjectDocument, context: LoadContext, variables: Variables) -> str:
    if item.environment:
        return layered(variables.origins, variables.shared_origins).get(item.environment) or context.shown(VARIABLES_FILE)
    return context.shown(item.file) if item.file else ""


def secrets_of(build: BuildDocument, origins: Mapping[str, SecretOrigin]) -> tuple[BuildSecret, ...]:
    """Return the secrets of one build. Of two with the same ID, the later counts, as an overlay needs. Raises StackdError."""
    keys = {reference.target or reference.source: reference.source for reference in build.secrets}
    if len(keys) > MAX_SECRETS:
        raise StackdError("build.secret.bad", f"build.secrets has more than {MAX_SECRETS} entries", hint="put them in one file")
    secrets = []
    for secret_id, key in sorted(keys.items()):
        if key not in origins:
            message = f"build.secrets names {shortened(key)!a}, which is none of the stack's own secrets"
            hint = "define it under the top-level `secrets`, with `environment` or `file`, and without `external` or a driver"
            raise StackdError("build.secret.bad", message, hint=hint)
        if not _ID.fullmatch(secret_id):
            message = f"build.secrets has the invalid target {shortened(secret_id)!a}"
            raise StackdError("build.secret.bad", message, hint="use letters, digits, dots, - and _")
        secrets.append(BuildSecret(id=secret_id, key=key, variable=origins[key].variable, file=origins[key].file))
    return tuple(secrets)
