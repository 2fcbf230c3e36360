"""The step of `stackd import repo` that asks once for the variables which many stacks lack, for `variables` in the settings."""

from __future__ import annotations

import posixpath
import shlex
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from stackd.cli.checkout import dotenv_variables
from stackd.engine.state.host_policy import HOST
from stackd.gitops.onboarding.plain_variables import structural_variables
from stackd.gitops.onboarding.stack_needs import StackNeeds
from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.passwords import is_password_name

_PLAIN_FILE = "common.env"
_SECRET_FILE = "secrets.env.enc"
_WIDTH = 120


@dataclass(frozen=True, slots=True)
class SharedStep:
    """The `stacks` that wait for shared variables, by file, and the names to set. The `exposed` ones may be secret, but are
    used where no value can be encrypted. A file is "" if no variable needs it.
    """

    stacks: frozenset[str]
    plain: Sequence[str]
    exposed: Sequence[str]
    secret: Sequence[str]
    plain_file: str
    secret_file: str

    @property
    def files(self) -> tuple[str, ...]:
        return tuple(filter(None, (self.plain_file, self.secret_file)))

    def without_guesses(self, stack: StackNeeds) -> StackNeeds:
        """Drop what was found about a waiting stack with empty variables: paths and errors that it will never have."""
        if stack.file not in self.stacks:
            return stack
        host_access = (HOST,) if HOST in stack.host_access else ()
        return replace(stack, host_access=host_access, errors=(), differences=(), has_loaded=False)

    def title(self, listed: Sequence[str]) -> str:
        """Return the instructions. `listed` are the files that the settings have under `variables`."""
        lines = ["Set the stacks' variables. A stack that needs another value sets it in its own .env."]
        if unlisted := [path for path in self.files if path not in listed]:
            lines.append(f"First add {' and '.join(unlisted)} to `variables` in {SETTINGS_FILE}.")
        groups = {
            f"In {self.plain_file}": self.plain,
            f"Also in {self.plain_file}, unless secret. No value can be encrypted where these are used": self.exposed,
            f"In {self.secret_file}": self.secret,
        }
        for heading, names in groups.items():
            if names:
                lines += (f"{heading}:", *wrapped(names))
        return "\n# ".join(lines)

    def commands(self, folder: Path) -> Iterator[str]:
        if self.plain_file:
            yield f"${{EDITOR:-vi}} {shlex.quote(str(folder / self.plain_file))}"
        if self.secret_file:
            yield shlex.join(("stackd", "secret", "edit", str(folder / self.secret_file)))
        yield shlex.join(("git", "-C", str(folder), "add", "--force", *self.files))


def find_shared_step(folder: Path, stacks: Sequence[StackNeeds], settings: SourceSettings) -> SharedStep | None:
    """Return the step if the settings share variables, or several stacks lack the same one.

    A stack with a `.env` in the checkout keeps its own, because its values may differ from those of the others.
    """
    waiting = [stack for stack in stacks if stack.variables and not dotenv_variables(folder, posixpath.dirname(stack.file))]
    users = Counter(name for stack in waiting for name in stack.variables)
    listed = settings.variable_files(())
    folders = {posixpath.dirname(stack.file) for stack in waiting}
    if not users or not (listed or (len(folders) > 1 and max(users.values()) > 1)):
        return None
    plain, exposed = structural_variables(root for stack in waiting for root in stack.stack.sources.roots())
    arguments = {name for stack in waiting for name in stack.build_variables}
    plain |= {"COMPOSE_PROFILES", *(name for name in arguments if not is_password_name(name))}
    exposed = (exposed | arguments) - plain
    secret = users.keys() - plain - exposed
    plain_file = next((path for path in reversed(listed) if not path.endswith(ENCRYPTED_SUFFIX)), _PLAIN_FILE)
    secret_file = next((path for path in reversed(listed) if path.endswith(ENCRYPTED_SUFFIX)), _SECRET_FILE)
    if secret and settings.environments and secret_file not in listed:
        return None  # each environment needs a file of its own
    return SharedStep(
        stacks=frozenset(stack.file for stack in waiting),
        plain=sorted(plain & users.keys()),
        exposed=sorted(exposed & users.keys()),
        secret=sorted(secret),
        plain_file=plain_file if users.keys() - secret else "",
        secret_file=secret_file if secret else "",
    )


def wrapped(names: Iterable[str]) -> list[str]:
    """Return a list of names as indented lines."""
    return textwrap.wrap(", ".join(names), _WIDTH, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False)
