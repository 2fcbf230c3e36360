"""Finds the services that get `.env` as their `env_file` but not `.env.NAME`, which by itself only supplies `${VARIABLES}`."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable

from stackd.base.errors import StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import StackDocument
from stackd.spec.env import dotenv
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.variables import Variables
from stackd.spec.hazards import Hazard
from stackd.spec.load_context import FileText, LoadContext

_SHARED = "environment.shared"


def check_base_values(
    document: StackDocument, around: LoadContext, variables: Variables, used: Iterable[tuple[str, str]], sources: SourceMap
) -> None:
    """Warn of each such service. It is a hazard if the environment sets one of its variables, and that is not `used`."""
    environment = around.named_environment.name
    if not environment:
        return
    own = f"{VARIABLES_FILE}.{environment}"
    problems = variables.files.problems
    for name, service in document.services.items():
        paths = {posixpath.normpath(entry.path) for entry in service.env_file}
        if VARIABLES_FILE not in paths or own in paths:
            continue
        if _read(own, around) is None and _read(own + ENCRYPTED_SUFFIX, around) is None:
            return
        message = f"service {name} gets the values of {VARIABLES_FILE} in {environment}, and not those of {own}"
        hint = f"add `env_file: {own}` to the service in the overlay of {environment}"
        problems.warning(_SHARED, message, sources.position(f"services.{name}.env_file"), hint, subject=name)
        for variable, value in _overridden_in_vain(around, variables, used).items():
            key = f"services.{name}.environment.{variable}"
            if service.environment.get(variable) == value and sources.scalar(key) is None:
                choices = (hint, f"remove {variable} from {own}")
                problems.hazards.append(Hazard(code=_SHARED, subject=name, message=message, choices=choices, key=key))


def _overridden_in_vain(around: LoadContext, variables: Variables, used: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the values in `.env` for which the environment has others that no `${VARIABLE}` uses."""
    text = FileText(_read(VARIABLES_FILE, around) or b"", VARIABLES_FILE)
    base = dotenv.parse(text, {}, Problems(), as_compose=True)
    interpolated = {name for name, _ in used}
    origins = {name: posixpath.basename(file) for name, file in variables.origins.items()}
    own = f"{VARIABLES_FILE}.{around.named_environment.name}"
    overridden = {name for name, file in origins.items() if file in (own, own + ENCRYPTED_SUFFIX)} - interpolated
    return {name: value for name, value in base.items() if name in overridden and variables.own[name] != value}


def _read(path: str, around: LoadContext) -> bytes | None:
    try:
        return around.files.read(path)
    except StackdError:
        return None
