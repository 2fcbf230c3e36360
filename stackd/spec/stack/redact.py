"""Redacts task specs for users who may see what runs but not its passwords.

Many stack files have passwords under `environment`, and volume, network and logging drivers take them as options.
"""

from __future__ import annotations

from collections.abc import Container
from typing import TypeVar

import msgspec

from stackd.base.records import Pairs
from stackd.spec.stack import Mount, NetworkAttachment, TaskSpec

HIDDEN = "(hidden)"
HIDDEN_NEW = "(hidden, new)"

R = TypeVar("R", Mount, NetworkAttachment)


def redact_values(spec: TaskSpec, known: TaskSpec | None = None) -> TaskSpec:
    """Return `spec` with the values of environment variables, driver options and logging options hidden, for a user who may not
    see passwords.

    `known` is a spec that the user already has, so values that also appear in it stay visible.
    """
    container = spec.container
    known_env: Container[str] = known.container.env if known is not None else ()
    known_mounts: Container[Mount] = known.container.mounts if known is not None else ()
    env = tuple(one if one in known_env else _redact_variable(one) for one in container.env)
    mounts = tuple(one if one in known_mounts else _redact_driver_options(one) for one in container.mounts)
    known_networks: Container[NetworkAttachment] = known.networks if known is not None else ()
    networks = tuple(one if one in known_networks else _redact_driver_options(one) for one in spec.networks)
    log = spec.log
    if log is not None and (known is None or known.log != log):
        log = msgspec.structs.replace(log, options=redact_options(log.options))
    container = msgspec.structs.replace(container, env=env, mounts=mounts)
    return msgspec.structs.replace(spec, container=container, networks=networks, log=log)


def redact_options(options: Pairs) -> Pairs:
    """Return a driver's options with their values redacted."""
    return tuple((name, HIDDEN) for name, _ in options)


def _redact_variable(variable: str) -> str:
    name, sign, _ = variable.partition("=")
    return f"{name}={HIDDEN}" if sign else name


def _redact_driver_options(record: R) -> R:
    return msgspec.structs.replace(record, driver_options=redact_options(record.driver_options))
