"""Checks that stackd/cli/errors.md lists exactly the error codes that stackd can raise or store.

The codes are found by static analysis. This relies on a convention: every error class, record or function that takes an error
code calls the parameter or field `code`.
"""

from __future__ import annotations

import ast
import functools
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.project.source import PACKAGE, Module, modules

pytestmark = pytest.mark.slow

DOCUMENT = PACKAGE / "cli" / "errors.md"

CODE = re.compile(r"[a-z]+(\.[a-z][a-z_]*){1,3}")
LISTED = re.compile(r"^\| `([a-z._]+)` \|", re.MULTILINE)

NOT_THE_PROGRAM = {"simulation"}
"""Packages whose errors occur only in tests."""


def program_modules() -> dict[Path, Module]:
    return {path: module for path, module in modules().items() if path.parts[0] not in NOT_THE_PROGRAM}


@functools.cache
def code_positions() -> dict[str, set[int]]:
    """Return the positions of the `code` parameter for each function or class that has one, by name."""
    found: dict[str, set[int]] = {}
    classes = [node for module in program_modules().values() for node in module.find(ast.ClassDef)]
    for module in program_modules().values():
        for node in module.find(ast.FunctionDef):
            if node.name != "__init__":
                _note(found, node.name, _parameters(node))
    for node in classes:
        _note(found, node.name, _fields(node))
    for _ in classes:  # subclasses inherit the `code` parameter, at any depth
        known = len(found)
        for node in classes:
            bases = [base.id for base in node.bases if isinstance(base, ast.Name) and base.id in found]
            if bases and _constructor(node) is None:
                found.setdefault(node.name, found[bases[0]])
        if len(found) == known:
            break
    return found


def _note(found: dict[str, set[int]], name: str, parameters: list[str]) -> None:
    if "code" in parameters:
        found.setdefault(name, set()).add(parameters.index("code"))


def _parameters(function: ast.FunctionDef) -> list[str]:
    names = [argument.arg for argument in (*function.args.args, *function.args.kwonlyargs)]
    return names[1:] if names[:1] in (["self"], ["cls"]) else names


def _constructor(node: ast.ClassDef) -> ast.FunctionDef | None:
    return next((part for part in node.body if isinstance(part, ast.FunctionDef) and part.name == "__init__"), None)


def _fields(node: ast.ClassDef) -> list[str]:
    constructor = _constructor(node)
    if constructor is not None:
        return _parameters(constructor)
    return [part.target.id for part in node.body if isinstance(part, ast.AnnAssign) and isinstance(part.target, ast.Name)]


def _constants(module: Module) -> dict[str, ast.expr]:
    assignments = (node for node in module.tree.body if isinstance(node, ast.Assign))
    return {target.id: node.value for node in assignments for target in node.targets if isinstance(target, ast.Name)}


def _imported_constants(module: Module) -> Iterator[tuple[str, ast.expr]]:
    for node in (one for one in module.tree.body if isinstance(one, ast.ImportFrom)):
        if other := modules().get(Path(f"{node.module.removeprefix('stackd.').replace('.', '/')}.py")):
            yield from (item for item in _constants(other).items() if item[0] in {one.name for one in node.names})


def codes_in(module: Module) -> Iterator[str]:
    """Yield every literal error code that the module passes or assigns as `code`."""
    constants = dict(_imported_constants(module)) | _constants(module)
    for node in module.find(ast.Assign, ast.For, ast.Call):
        if isinstance(node, ast.Assign) and any(isinstance(it, ast.Name) and it.id == "code" for it in node.targets):
            yield from _literals(node.value, constants)
        if isinstance(node, ast.For):
            for value in _loop_values(node):
                yield from _literals(value, constants)
        if isinstance(node, ast.Call):
            for argument in _code_arguments(node):
                yield from _literals(argument, constants)


def _loop_values(loop: ast.For) -> Iterator[ast.expr]:
    """Yield the codes of a loop such as `for state, code in ((..., "a.b"), (..., "c.d"))`."""
    if not isinstance(loop.target, ast.Tuple) or not isinstance(loop.iter, ast.Tuple):
        return
    names = [name.id for name in loop.target.elts if isinstance(name, ast.Name)]
    if "code" in names:
        yield from (row.elts[names.index("code")] for row in loop.iter.elts if isinstance(row, ast.Tuple))


def _code_arguments(call: ast.Call) -> Iterator[ast.expr]:
    yield from (keyword.value for keyword in call.keywords if keyword.arg == "code")
    match call.func:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            if name == "__init__":  # super().__init__ of an error class with a fixed code
                yield from call.args[:1]
            yield from (call.args[position] for position in code_positions().get(name, ()) if position < len(call.args))


def _literals(value: ast.expr, constants: dict[str, ast.expr]) -> Iterator[str]:
    for node in ast.walk(value):
        if isinstance(node, ast.Name) and node.id in constants:
            node = constants[node.id]
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and CODE.fullmatch(node.value):
            yield node.value


@functools.cache
def codes_in_source() -> set[str]:
    return {code for module in program_modules().values() for code in codes_in(module)}


def computed_codes() -> Iterator[str]:
    """Yield the locations where an error code is built with an f-string, which makes it unsearchable."""
    for path, module in program_modules().items():
        for node in module.find(ast.Call):
            if any(isinstance(it, ast.JoinedStr) for it in _code_arguments(node)):
                yield f"{path}:{node.lineno}"


def codes_in_document() -> list[str]:
    return LISTED.findall(DOCUMENT.read_text())


def test_every_error_code_in_the_source_is_documented() -> None:
    assert sorted(codes_in_source() - set(codes_in_document())) == []


def test_every_documented_error_code_exists_in_the_source() -> None:
    assert sorted(set(codes_in_document()) - codes_in_source()) == []


def test_no_error_code_is_documented_twice() -> None:
    assert [code for code, times in Counter(codes_in_document()).items() if times > 1] == []


def test_no_error_code_is_built_with_an_f_string() -> None:
    assert list(computed_codes()) == []


def test_error_codes_are_documented_under_the_heading_of_their_prefix() -> None:
    area = ""
    for line in DOCUMENT.read_text().splitlines():
        if line.startswith("## "):
            area = line
        if listed := LISTED.match(line):
            assert f"`{listed[1].split('.')[0]}" in area, f"{listed[1]} stands under {area}"
