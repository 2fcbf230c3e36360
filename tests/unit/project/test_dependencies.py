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
        *PROJECT["optional-dependencies"]["mcp"],
        *PROJECT["optional-dependencies"]["notify"],
    )
}

LOADED_BY = {"ruamel-yaml-clib": "ruamel-yaml"}
"""Extension modules that another dependency imports on our behalf."""

PART_OF = {"requests": "docker", "urllib3": "docker"}
"""Packages whose exceptions are a part of a dependency's interface."""

IN_TOOLS = Path("packager/conda_child.py")
"""The module that runs in the environment of packaging/requirements-build.txt, and not in stackd's."""


def imported_distributions(sources):
    """Return the third-party distributions that these modules import."""
    names = set()
    for module in sources:
        names |= {alias.name for node in module.find(ast.Import) for alias in node.names}
        names |= {node.module for node in module.find(ast.ImportFrom)}
    packages = {name.partition(".")[0] for name in names} - sys.stdlib_module_names - {"stackd"}
    providers = packages_distributions()
    return {canonicalize_name(name) for package in packages for name in providers.get(package, [package])}


def test_the_product_imports_every_declared_dependency_and_no_other_package():
    imported = imported_distributions(module for name, module in modules().items() if name != IN_TOOLS)
    assert {LOADED_BY.get(name, name) for name in DECLARED} - imported == set()
    assert {PART_OF.get(name, name) for name in imported} - DECLARED == set()


def test_the_packagers_child_imports_only_a_locked_tool():
    (tool,) = imported_distributions([modules()[IN_TOOLS]])
    assert f"\n{tool}==" in (ROOT / "packaging/requirements-build.txt").read_text()
