"""The packages from which the daemon imports modules while it runs. `util.pinned_code` keeps an upgrade from changing them."""

from __future__ import annotations

import os
import pkgutil
import sys

from stackd.packager.target import HOME

DAEMON_PACKAGES = (
    "_cffi_backend",
    "_ruamel_yaml",
    "attr",
    "attrs",
    "bcrypt",
    "certifi",
    "charset_normalizer",
    "cronsim",
    "cryptography",
    "dns",
    "docker",
    "grpc",
    "h11",
    "h2",
    "hpack",
    "hyperframe",
    "idna",
    "jsonschema",
    "jsonschema_specifications",
    "jwt",
    "msgspec",
    "prometheus_client",
    "pyrage",
    "pyroute2",
    "pysyncobj",
    "re2",
    "referencing",
    "requests",
    "rpds",
    "ruamel",
    "stackd",
    "typing_extensions",
    "urllib3",
    "watchdog",
)
"""stackd and its dependencies, except those that only commands or child processes use."""


def replaceable_packages() -> tuple[str, ...]:
    """Return the top-level names of the code that another package of stackd may replace or remove.

    That includes the standard library if the interpreter is the package's own: the next one may have another version.
    """
    if sys.base_prefix != HOME:
        return DAEMON_PACKAGES
    return (*DAEMON_PACKAGES, *standard_modules())


def standard_modules() -> list[str]:
    """Return the top-level names in the standard library's folders. `sys.stdlib_module_names` lacks generated ones."""
    folder = os.path.dirname(os.__file__)
    return [module.name for module in pkgutil.iter_modules([folder, f"{folder}/lib-dynload"])]
