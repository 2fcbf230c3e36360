"""Frees the annotations of stackd's functions, which only type checkers read.

Python 3.14 keeps them as a second function for each annotated one, even with `from __future__ import annotations`. They are
freed after each import, so that the next module reuses the memory. The annotations of classes stay, because records need them.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType

_PREFIX = "stackd."


def free_function_annotations() -> None:
    """Free the annotations in the modules of stackd that are loaded, and in each one that is imported later."""
    for name, module in list(sys.modules.items()):
        if name.startswith(_PREFIX):
            _free(module)
    sys.meta_path.insert(0, _FreeingFinder())


class _FreeingFinder:
    """An import hook that leaves finding and loading to the other hooks, and then frees the module's annotations."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not name.startswith(_PREFIX):
            return None
        others = sys.meta_path[sys.meta_path.index(self) + 1 :]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in others)), None)
        if spec is None or (loader := spec.loader) is None:
            return spec
        execute = loader.exec_module

        def execute_and_free(module: ModuleType) -> None:
            del loader.exec_module  # the module keeps its loader, which would keep this function
            execute(module)
            _free(module)

        loader.exec_module = execute_and_free  # type: ignore[method-assign]  # each module has a loader of its own
        return spec


def _free(module: ModuleType) -> None:
    for function in _functions_in(module, module.__name__):
        function.__annotate__ = None


def _functions_in(owner: ModuleType | type, module_name: str) -> Iterator[FunctionType]:
    """Yield the functions of a module or class, and of the classes that the module defines."""
    for value in vars(owner).values():
        kind = type(value)
        if kind is FunctionType:
            if value.__module__ == module_name:
                yield value
        elif kind is property:
            if type(value.fget) is FunctionType:
                yield value.fget
        elif kind is classmethod or kind is staticmethod:
            if type(value.__func__) is FunctionType:
                yield value.__func__
        elif type(owner) is ModuleType and isinstance(value, type) and value.__module__ == module_name:
            yield from _functions_in(value, module_name)
