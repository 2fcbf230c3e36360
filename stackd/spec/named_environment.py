"""The environment that stacks are loaded for, such as `staging`, and the names that follow from it."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.spec.nodes import shortened

ENVIRONMENT_VARIABLE = "STACKD_ENVIRONMENT"
HOST_VARIABLE = "STACKD_PREVIEW_HOST"
NUMBER_VARIABLE = "STACKD_PREVIEW_NUMBER"
PRODUCTION_NAMES = frozenset({"prod", "production"})

_NAME = re.compile(r"(?!override$)[a-z0-9][a-z0-9_-]{0,31}")
_SUFFIX = re.compile(r"[a-z0-9_-]{0,31}[a-z0-9]")


@dataclass(frozen=True, slots=True)
class NamedEnvironment:
    """An environment. `name` selects the overlay files ("" selects none), and `suffix` is appended to each stack's name."""

    name: str = ""
    suffix: str = ""

    def overlay_of(self, path: str, extension: str) -> str:
        """Return the path of the overlay of the stack file `path`: `stack.staging.yaml` for `stack.yaml`."""
        return f"{posixpath.splitext(path)[0]}.{self.name}{extension}"

    @property
    def variables_file(self) -> str:
        """Return the env file that has the last word on `${VARIABLES}`, without the suffix of its encrypted copy."""
        return f".env.{self.name}" if self.name else ".env"

    def check(self) -> None:
        """Raise StackdError `environment.name.bad` unless the name and the suffix are empty or valid."""
        for what, text, pattern in (("environment name", self.name, _NAME), ("suffix", self.suffix, _SUFFIX)):
            if text and not pattern.fullmatch(text):
                hint = "use at most 32 lower-case letters, digits, - and _, as in `--environment staging --suffix -staging`"
                raise StackdError("environment.name.bad", f"invalid {what} {shortened(text)!a}", hint=hint)


NO_ENVIRONMENT = NamedEnvironment()


def is_environment_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def preview_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that describe a pull request. They are public, and the same on every manager."""
    return {name: variables[name] for name in (HOST_VARIABLE, NUMBER_VARIABLE) if name in variables}
