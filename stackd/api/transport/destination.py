"""The choice of the daemon that a client talks to, from its options, the environment and the saved context."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from stackd.api.transport.paths import default_data_dir, socket_path
from stackd.base.errors import StackdError

TCP = "tcp://"


class Destination(NamedTuple):
    """A daemon's address and a context's name, path or token. `host` is "" for the managers that the context lists. `origin`
    names the setting that has decided, and is "" for the default.
    """

    host: str
    context: str = ""
    origin: str = ""

    @property
    def is_local(self) -> bool:
        return not self.context and not self.host.startswith(TCP)


def choose_destination(environment: Mapping[str, str], host: str = "", context: str = "") -> Destination:
    """Return the daemon to use. Arguments win over variables, and both over the saved context."""
    if context:
        return Destination(host, context, "--context")
    origin = "--host" if host else "$STACKD_HOST"
    host, context = host or environment.get("STACKD_HOST", ""), environment.get("STACKD_CONTEXT", "")
    if host:
        return Destination(host, (context or saved_context(environment)) if host.startswith(TCP) else "", origin)
    if context:
        return Destination("", context, "$STACKD_CONTEXT")
    local = f"unix://{socket_path(default_data_dir(environment))}"
    if environment.get("STACKD_DATA_DIR"):
        return Destination(local, "", "$STACKD_DATA_DIR")
    saved = saved_context(environment)
    return Destination("", saved, "`stackd context use`") if saved else Destination(local)


def contexts_directory(environment: Mapping[str, str]) -> Path:
    base = environment.get("XDG_CONFIG_HOME") or os.path.join(environment.get("HOME") or os.path.expanduser("~"), ".config")
    return Path(base) / "stackd" / "contexts"


def context_names(environment: Mapping[str, str]) -> list[str]:
    try:
        return sorted(path.stem for path in contexts_directory(environment).glob("*.json"))
    except OSError:
        return []


def selection_file(environment: Mapping[str, str]) -> Path:
    """Return the path of the file that names the saved context."""
    return contexts_directory(environment).with_name("current-context")


def saved_context(environment: Mapping[str, str]) -> str:
    """Return the name that `stackd context use` has saved, or "". An unreadable file raises StackdError, because a command must
    not reach another cluster than the selected one.
    """
    path = selection_file(environment)
    try:
        return path.read_text(encoding="utf-8").strip() if os.path.lexists(path) else ""
    except (OSError, ValueError) as error:
        hint = "run `stackd context use local`, or select another context"
        raise StackdError("cli.context.damaged", f"cannot read the saved context from {path}: {error}", hint=hint) from error
