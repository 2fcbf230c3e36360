"""Removes what may be a password from the errors of a stack file, for readers who don't have the file. Pure.

A password with a special character is a common cause of such errors. Their position still leads to it.
"""

from __future__ import annotations

import re
from dataclasses import replace

from stackd.base.errors import Problem
from stackd.spec.stack.redact import HIDDEN

_QUOTED = re.compile(r'".*"', re.DOTALL)
"""Reaches to the last quote, because the value may contain quotes."""

_QUOTATIONS = {
    "spec.yaml.alias": _QUOTED,
    "spec.yaml.tag": _QUOTED,
    "spec.yaml.syntax": re.compile(r"(?<=tag handle )'.*'"),
    "spec.variable.syntax": re.compile(r'^".*"', re.DOTALL),
    "spec.command.bad": _QUOTED,
    "spec.healthcheck.bad": _QUOTED,
    "spec.env_file.bad": re.compile(r'(?<=name )".*"'),  # the line may belong to the value above it
}
"""The part of a message that quotes a value, by the error's code."""

_PRIVATE_KEY = re.compile(r"\S+\.(?:environment|command|entrypoint|healthcheck|backup\.before|logging\.options|driver_opts)\b")
_FOUND_VALUE = re.compile(r"(?<=not the (?:string|number) ).*", re.DOTALL)


def without_quoted_values(problem: Problem) -> Problem:
    """Return an error without the text that it quotes from a variable or a command, or from a value that isn't valid YAML."""
    if problem.code == "spec.type" and _PRIVATE_KEY.match(problem.message):
        hint = problem.hint
        if hint and _FOUND_VALUE.search(problem.message):
            hint = hint.partition(": ")[0]  # the corrected value follows
        return replace(problem, message=_FOUND_VALUE.sub(HIDDEN, problem.message), hint=hint)
    if problem.code == "spec.variable.unset" and _is_part_of_assigned_value(problem):
        hint = "put the value in single quotes, if the $ is part of it"
        return replace(problem, message="a $ in a value starts a variable that is not set", hint=hint)
    if quotation := _QUOTATIONS.get(problem.code):
        return replace(problem, message=quotation.sub(HIDDEN, problem.message))
    return problem


def _is_part_of_assigned_value(problem: Problem) -> bool:
    """Return True for a variable without braces in a file such as `.env`, where it may be the end of a password."""
    position = problem.position
    if position is None or position.file.endswith((".yaml", ".yml", ".json")):
        return False
    return f"${problem.subject}" in position.text and f"${{{problem.subject}" not in position.text
