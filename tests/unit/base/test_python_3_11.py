"""What a zygote or daemon of 2.0 can load from an upgraded package works on its Python, 3.11. The next release deletes this."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from stackd.base.previous_release import RUN_ON_3_11

ROOT = Path(__file__).parents[3]
ONLY_FOR_ZSTD_LAYERS = "compression"

RESOLVE = "import pkgutil, sys; sys.path.insert(0, sys.argv[1]); list(map(pkgutil.resolve_name, sys.argv[2:]))"


def file_of(module):
    path = ROOT / module.replace(".", "/")
    return next((file for file in (path / "__init__.py", path.with_suffix(".py")) if file.exists()), None)


def running_nodes(node):
    """Yield the nodes of a syntax tree, except for those that only type checkers see."""
    if not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from running_nodes(child)


def names_used(module):
    """Return the dotted names that a module imports anywhere, or reads from an imported module. Raises SyntaxError."""
    file = file_of(module)
    nodes = list(running_nodes(ast.parse(file.read_text(), file, feature_version=(3, 11))))
    imported = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    names = set(imported)
    for node in nodes:
        if isinstance(node, ast.ImportFrom):
            names |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in imported:
            names.add(f"{node.value.id}.{node.attr}")
    return names


@pytest.fixture(scope="module")
def loaded():
    """The listed modules, their packages and all that they import from stackd, each with the names that it uses."""
    found, waiting = {}, list(RUN_ON_3_11)
    for module in waiting:
        if module.startswith("stackd") and module not in found and file_of(module):
            found[module] = names_used(module)
            waiting += [module.rpartition(".")[0], *found[module]]
    return found


def test_late_imports_and_scripts_have_the_syntax_of_3_11(loaded):
    assert {*RUN_ON_3_11, "stackd.agent.executor.monitor.kernel", "stackd.net.dns.fallback"} <= loaded.keys()


@pytest.mark.needs("python3.11")
def test_they_use_only_the_library_of_3_11(loaded):
    library = sys.stdlib_module_names - {ONLY_FOR_ZSTD_LAYERS}
    used = {name for names in loaded.values() for name in names if name.partition(".")[0] in library}
    assert "os.fork" in used
    subprocess.run(["/usr/bin/python3.11", "-I", "-S", "-B", "-c", RESOLVE, ROOT, *loaded, *used], check=True)
