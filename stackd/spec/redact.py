"""Redacts task specs for users who may see what runs but not its passwords.

Many stack files have passwords under `environment`, and network volumes take them as driver options.
"""

from __future__ import annotations

from collections.abc import Container

import msgspec

from stackd.spec.stack import Mount, TaskSpec

HIDDEN = "(hidden)"


def redact_values(spec: TaskSpec, known: TaskSpec | None = None) -> TaskSpec:
    """Return `spec` with the values of environment variables and volume driver options redacted.

    Values that also appear in `known` are kept, because the caller already has that spec.
    """
    container = spec.container
    known_env: Container[str] = known.container.env if known is not None else ()
    known_mounts: Container[Mount] = known.container.mounts if known is not None else ()
    env = tuple(one if one in known_env else _redact_variable(one) for one in container.env)
    mounts = tuple(one if one in known_mounts else _redact_driver_options(one) for one in container.mounts)
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(container, env=env, mounts=mounts))


def _redact_variable(variable: str) -> str:
    name, sign, _ = variable.partition("=")
    return f"{name}={HIDDEN}" if sign else name


def _redact_driver_options(mount: Mount) -> Mount:
    return msgspec.structs.replace(mount, driver_options=tuple((name, HIDDEN) for name, _ in mount.driver_options))
