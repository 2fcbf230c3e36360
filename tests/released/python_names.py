"""The public Python names of a release: those of `stackd.client` or, before it existed, of `stackd.api` and `stackd.spec`.

Run as a script, this prints the names of the stackd that the interpreter imports, one a line:

    stackd.api.client:Client                      a class, function or constant that the module defines
    stackd.api.client:Client.call(method, ...)    a member of a class; functions have their parameters
"""

from __future__ import annotations

import ast
import importlib
import inspect
from collections.abc import Iterator
from pathlib import Path

import stackd

PACKAGES = ("api", "spec")


def public_names() -> Iterator[str]:
    """Yield every public name that a module of the public packages defines."""
    root = Path(stackd.__file__).parents[1]
    earlier = (path for package in PACKAGES for path in (root / "stackd" / package).rglob("*.py"))
    for path in list(root.glob("stackd/client.py")) or sorted(earlier):
        module = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        for name in dict.fromkeys(_defined(ast.parse(path.read_text()).body)):
            yield f"{module}:{name}{_parameters(_resolve(module, name))}"


def why_broken(line: str) -> str:
    """Return why a program that uses this recorded name would fail today, or "" if it works."""
    module, _, rest = line.partition(":")
    name, is_function, recorded = rest.removesuffix(")").partition("(")
    try:
        found = _resolve(module, name)
    except (ImportError, AttributeError) as error:
        return f"{line} is gone: {error}"
    if not is_function:
        return ""
    before, now = _split(recorded), _split(_parameters(found)[1:-1])
    positional = [one.rstrip("=") for one in before if not one.startswith("*")]
    same_order = [one.rstrip("=") for one in now[: len(positional)]] == positional
    accepted = {one.lstrip("*").rstrip("=") for one in before} <= {one.lstrip("*").rstrip("=") for one in now}
    nothing_new_required = all(one in before for one in now if not one.endswith("="))
    return "" if same_order and accepted and nothing_new_required else f"{line} now takes ({', '.join(now)})"


def _defined(body: list[ast.stmt], prefix: str = "") -> Iterator[str]:
    for node in body:
        match node:
            case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                pass
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                pass
            case _:
                continue
        if not name.startswith("_") or name == "__init__":
            yield prefix + name
            if isinstance(node, ast.ClassDef):
                yield from _defined(node.body, f"{prefix}{name}.")


def _resolve(module: str, name: str) -> object:
    found: object = importlib.import_module(module)
    for part in name.split("."):
        is_field = not hasattr(found, part) and any(
            part in inspect.get_annotations(one) for one in getattr(found, "__mro__", ())
        )
        found = None if is_field else getattr(found, part)
    return found


def _parameters(found: object) -> str:
    """Format a function's parameters: `name=` is optional, `*name` can't be passed by position."""
    if not inspect.isfunction(found) and not inspect.ismethod(found):
        return ""
    words = []
    for one in inspect.signature(found).parameters.values():
        is_variadic = one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        star = "*" if is_variadic or one.kind is one.KEYWORD_ONLY else ""
        words.append(f"{star}{one.name}{'=' if is_variadic or one.default is not one.empty else ''}")
    return f"({', '.join(words)})"


def _split(parameters: str) -> list[str]:
    return parameters.split(", ") if parameters else []


if __name__ == "__main__":
    print(*public_names(), sep="\n")
