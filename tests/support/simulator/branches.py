"""Branch coverage of the orchestration code during simulation runs, recorded by branch name instead of line number.

A module's functions are instrumented in place, so code that has already imported them also runs the counting versions. Each
`if` or `match` branch is named after its function and condition, so names survive unrelated edits. Only the simulator's
coverage table uses this instrumentation.
"""

from __future__ import annotations

import ast
import inspect
from collections import Counter
from types import CodeType, FunctionType, ModuleType

_COUNTS = "_branch_counts"


class BranchCoverage:
    """Branch counters for instrumented modules. `names` lists all branches; `counts` records how often each was taken."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.names: list[str] = []

    def instrument(self, module: ModuleType) -> None:
        """Instrument `module` so that its branches are counted from now on."""
        tree = ast.parse(inspect.getsource(module))
        marker = _BranchInstrumenter(module.__name__.rpartition(".")[2])
        marked = ast.fix_missing_locations(marker.visit(tree))
        self.names += marker.names
        module.__dict__[_COUNTS] = self.counts
        codes = {code.co_qualname: code for code in _codes_in(compile(marked, module.__file__ or "", "exec"))}
        for function in _functions_of(module):
            if code := codes.get(function.__qualname__):
                function.__code__ = code


class _BranchInstrumenter(ast.NodeTransformer):
    """AST transformer that inserts a counter increment at the start of each branch."""

    def __init__(self, module: str) -> None:
        self.names: list[str] = []
        self._where = [module]

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        self._where.append(node.name)
        self.generic_visit(node)
        self._where.pop()
        return node

    def visit_If(self, node: ast.If) -> ast.AST:
        condition = ast.unparse(node.test)
        self.generic_visit(node)
        node.body.insert(0, self._count(condition))
        node.orelse.insert(0, self._count(f"not ({condition})"))
        return node

    def visit_Match(self, node: ast.Match) -> ast.AST:
        subject = ast.unparse(node.subject)
        self.generic_visit(node)
        for case in node.cases:
            guard = f" if {ast.unparse(case.guard)}" if case.guard else ""
            if not _is_unreachable(case):
                case.body.insert(0, self._count(f"{subject} is {ast.unparse(case.pattern)}{guard}"))
        return node

    def _count(self, condition: str) -> ast.stmt:
        name = f"{'.'.join(self._where)}: {condition}"
        self.names.append(name)
        return ast.parse(f"{_COUNTS}[{name!r}] += 1").body[0]


def _is_unreachable(case: ast.match_case) -> bool:
    """Return True if the `match` case is only an `assert_never` exhaustiveness check."""
    return "assert_never" in ast.unparse(case.body[-1])


def _codes_in(code: CodeType) -> list[CodeType]:
    found = [code]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            found += _codes_in(constant)
    return found


def _functions_of(module: ModuleType) -> list[FunctionType]:
    """Return the functions and methods that `module` defines, excluding imported ones."""
    found: list[FunctionType] = []
    for value in vars(module).values():
        if getattr(value, "__module__", None) != module.__name__:
            continue
        if isinstance(value, FunctionType):
            found.append(value)
        elif isinstance(value, type):
            members = [getattr(one, "fget", one) for one in vars(value).values()]
            found += [one for one in members if isinstance(one, FunctionType)]
    return found
