"""The product imports exactly the dependencies that pyproject.toml declares."""

import ast
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.unit.project.source import modules

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DECLARED = {
    canonicalize_name(Requirement(line).name)
    for line in (
        *PROJECT["dependencies"],
        *PROJECT["optional-dependencies"]["dns"],
        *PROJECT["optional-dependencies"]["notify"],
    )
}

LOADED_BY = {"ruamel-yaml-clib": "ruamel-yaml"}
"""Extension modules that another dependency imports on our behalf."""

PART_OF = {"requests": "docker", "urllib3": "docker"}
"""Packages whose exceptions are a part of a dependency's interface."""


def imported_packages():
    """Return the top-level names of the third-party packages that any module of stackd imports."""
    names = set()
    for module in modules().values():
        names |= {alias.name for node in module.find(ast.Import) for alias in node.names}
        names |= {node.module for node in module.find(ast.ImportFrom)}
    return {name.partition(".")[0] for name in names} - sys.stdlib_module_names - {"stackd"}


def test_the_product_imports_every_declared_dependency_and_no_other_package():
    providers = packages_distributions()
    imported = {canonicalize_name(name) for package in imported_packages() for name in providers.get(package, [package])}
    assert {LOADED_BY.get(name, name) for name in DECLARED} - imported == set()
    assert {PART_OF.get(name, name) for name in imported} - DECLARED == set()
