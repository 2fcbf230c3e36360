"""The product imports exactly the dependencies that pyproject.toml declares."""

import ast
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DECLARED = {
    canonicalize_name(Requirement(line).name)
    for line in (*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["notify"])
}

LOADED_BY = {"ruamel-yaml-clib": "ruamel-yaml"}
"""Extension modules that another dependency imports on our behalf."""

PART_OF = {"requests": "docker", "urllib3": "docker"}
"""Packages whose exceptions are a part of a dependency's interface."""


def imported_packages():
    """Return the top-level names of the third-party packages that any module of stackd imports."""
    modules = set()
    for path in (ROOT / "stackd").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                modules |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                modules.add(node.module)
    return {module.partition(".")[0] for module in modules} - sys.stdlib_module_names - {"stackd"}


def test_the_product_imports_every_declared_dependency_and_no_other_package():
    providers = packages_distributions()
    imported = {canonicalize_name(name) for package in imported_packages() for name in providers.get(package, [package])}
    assert {LOADED_BY.get(name, name) for name in DECLARED} - imported == set()
    assert {PART_OF.get(name, name) for name in imported} - DECLARED == set()
