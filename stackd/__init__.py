"""stackd makes a cluster of container hosts run exactly what a git repository says."""

__version__ = "2.1.0"


def __getattr__(name: str) -> object:
    """Import the client at its first use, so that other processes don't pay for it. `__init__.pyi` has the types."""
    if name in ("ApplyResult", "Client", "ClientError"):
        import importlib

        return getattr(importlib.import_module("stackd.client"), name)
    raise AttributeError(f"module 'stackd' has no attribute {name!r}")
