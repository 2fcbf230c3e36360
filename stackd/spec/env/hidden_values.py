"""Finds the values of encrypted env files that no service gets, because `environment` sets others. Pure.

Plain env files are left alone: overriding a laptop's `.env` in the stack file is an ordinary use of Compose.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import StackDocument

HIDDEN_VALUE = "spec.environment.hidden"

_REFERENCE = re.compile(r"\$\$|\$\{?(\w+)")


def warn_of_hidden_values(
    document: StackDocument, supplied: Mapping[str, Mapping[str, str]], sources: SourceMap, problems: Problems
) -> None:
    """Warn at each entry of `environment` that hides one of the variables that encrypted files have `supplied`.

    A variable that the stack uses anywhere is no mistake: one service may differ from the others.
    """
    if not supplied:
        return
    files = {name: file for file, values in supplied.items() for name in values}
    lines = (line for text in sources.texts() for line in text.lines if not line.lstrip().startswith("#"))
    used = {name for line in lines for name in _REFERENCE.findall(line)}
    used.update(item.environment for item in (*document.secrets.values(), *document.configs.values()))
    offered = {item for values in supplied.values() for item in values.items()}
    literals = []
    for service in document.services.values():
        for name in service.environment.keys() & files.keys():
            node = sources.scalar(f"{service.path}.environment.{name}")
            if node is None or node.value is None or node.written == name or (name, service.environment[name]) in offered:
                used.add(name)
            else:
                literals.append((service.name, name, node))
    for owner, name, node in literals:
        if name not in used:
            message = f"{name} in {files[name]} has no effect, because {owner} sets it under `environment`"
            hint = f"write ${{{name}}} as its value there, or remove it from {files[name]}"
            problems.warning(HIDDEN_VALUE, message, node.position(), hint, subject=name)
