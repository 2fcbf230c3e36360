"""The packages from which the daemon imports modules while it runs. `util.pinned_code` keeps an upgrade from changing them."""

from __future__ import annotations

DAEMON_PACKAGES = (
    "_cffi_backend",
    "_ruamel_yaml",
    "attr",
    "attrs",
    "bcrypt",
    "certifi",
    "charset_normalizer",
    "cryptography",
    "dns",
    "docker",
    "grpc",
    "h11",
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
