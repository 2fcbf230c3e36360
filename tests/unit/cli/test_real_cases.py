"""Every command has a test that runs it against a real daemon. This reads those tests without importing them.

A case in tests/integration/commands names its commands with the marker `commands`. `other_tests.py` there lists the rest.
"""

import ast
import re
from functools import cache
from pathlib import Path

import click
import pytest

from stackd.cli.core.groups import LazyGroup, find_command
from stackd.cli.main import cli
from tests.integration.commands.other_tests import IN_CI, ONLY_LONG

ROOT = Path(__file__).parents[3]
RUN_BY_OTHERS = {"daemon": "cluster_of", "node examine": "node add"}
"""What a test must contain to run a command that no user of the test types."""


def commands_under(command, words=()):
    """Yield the words of each command that does something, including hidden ones and aliases."""
    if not isinstance(command, click.Group) or (words and command.invoke_without_command):
        yield " ".join(words)
    if isinstance(command, click.Group):
        context = click.Context(command)
        aliases = command._aliases_at if isinstance(command, LazyGroup) else ()
        for name in (*command.list_commands(context), *aliases):
            yield from commands_under(command.get_command(context, name), (*words, name))


def code_of(name):
    """Return the command object, which aliases without code of their own share."""
    command, depth = find_command(cli, name.split())
    assert depth == len(name.split()), f"there is no command `stackd {name}`"
    return command


@cache
def module_of(path):
    return ast.parse((ROOT / path).read_text())


def functions_of(path):
    return {node.name: node for node in module_of(path).body if isinstance(node, ast.FunctionDef)}


def marked_cases():
    for file in sorted((ROOT / "tests/integration/commands").glob("test_*.py")):
        path = str(file.relative_to(ROOT))
        for name, function in functions_of(path).items():
            for marker in function.decorator_list:
                if ast.unparse(marker).startswith("pytest.mark.commands("):
                    yield from ((argument.value, f"{path}::{name}") for argument in marker.args)


def source_of(test):
    """Return the code of a test and of the helpers and fixtures in its file that it uses, without docstrings and markers."""
    path, name = test.split("::")
    functions = functions_of(path)
    assert name in functions, f"{test} does not exist"
    used = [name]
    for current in used:
        mentioned = set(re.findall(r"\w+", ast.unparse(functions[current])))
        used += sorted(mentioned & functions.keys() - set(used))
    bodies = (functions[name].body[bool(ast.get_docstring(functions[name])) :] for name in used)
    return "\n".join(ast.unparse(statement) for body in bodies for statement in body)


def contains(test, name):
    """Return True if the test has the command's words as one string, as in `"node ls -q"`, or as several."""
    words = r"(?: |', ')".join(map(re.escape, name.split()))
    return bool(re.search(rf"""(?:['"]|stackd ){words}[ '"]""", source_of(test)))


def is_long(test):
    """Return True if the test is marked `long`, or its file. Cases of a parametrized fixture may be, if CI runs another."""
    path, name = test.split("::")
    file_markers = [node for node in module_of(path).body if ast.unparse(node).startswith("pytestmark =")]
    return any("mark.long" in ast.unparse(node) for node in (*file_markers, *functions_of(path)[name].decorator_list))


CASES = [*marked_cases(), *IN_CI.items(), *ONLY_LONG.items()]


def test_every_command_has_a_case():
    covered = {code_of(name) for name, _ in CASES}
    missing = [name for name in commands_under(cli) if code_of(name) not in covered]
    assert missing == [], 'add a case with `@pytest.mark.commands("NAME")` to tests/integration/commands'


def test_every_case_runs_its_command():
    typed = [(name, test) for name, test in CASES if name not in RUN_BY_OTHERS]
    assert [(name, test) for name, test in typed if not contains(test, name)] == []
    assert [name for name, test in CASES if RUN_BY_OTHERS.get(name, "") not in source_of(test)] == []


def test_ci_runs_every_case_that_is_not_listed_as_long():
    assert {name for name, test in CASES if is_long(test)} == ONLY_LONG.keys()
    assert [test for _, test in CASES if not test.startswith("tests/integration/")] == []


def test_the_list_has_nested_hidden_and_aliased_commands_and_groups_that_act():
    names = set(commands_under(cli))
    assert {"backup target add", "node examine", "swarm init", "ls", "config", "ui"} <= names
    assert not {"", "node", "backup target"} & names


@pytest.mark.parametrize("name", ["service rm", "stack", "deploy"])
def test_a_command_that_a_case_does_not_type_is_not_found_in_it(name):
    assert not contains(dict(CASES)["plan"], name)
