"""Redacts task specs for users who may see what runs but not its passwords.

Many stack files have passwords under `environment`, and volume, network and logging drivers take them as options. A
spec doesn't record which arguments of its commands came from variables, so all are hidden.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator

import msgspec

from stackd.base.records import Pairs
from stackd.spec.stack import ContainerSpec, Mount, NetworkAttachment, TaskSpec

HIDDEN = "(hidden)"
HIDDEN_NEW = "(hidden, new)"


_OPTION = re.compile(r"--?|-[A-Za-z]|--[a-z]+(?:[.-][a-z]+)*")
_PROGRAM = re.compile(r"[a-z./][a-z./_-]*")


def redact_values(spec: TaskSpec, known: TaskSpec | None = None) -> TaskSpec:
    """Return `spec` with the values of environment variables, driver options and logging options hidden, and the arguments of
    its commands, for a user who may not see passwords.

    `known` is a spec that the user already has, so values that also appear in it stay visible.
    """
    container = _redact_commands(spec.container, set(_words_of(known.container)) if known is not None else ())
    return redact_settings(msgspec.structs.replace(spec, container=container), known)


def redact_settings(spec: TaskSpec, known: TaskSpec | None = None) -> TaskSpec:
    """Do as `redact_values`, but leave the commands to a caller that knows their variables."""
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


def _words_of(container: ContainerSpec) -> Iterator[str]:
    yield from container.entrypoint or ()
    yield from container.command or ()
    yield from container.healthcheck.test if container.healthcheck else ()


def _redact_commands(container: ContainerSpec, known: Container[str]) -> ContainerSpec:
    values = {variable.partition("=")[2] for variable in container.env}

    def redact(words: tuple[str, ...], *, has_program: bool) -> tuple[str, ...]:
        shown = [word if word in known else _redact_argument(word) for word in words]
        if has_program and words and _PROGRAM.fullmatch(words[0]) and words[0] not in values:
            shown[0] = words[0]
        return tuple(shown)

    check = container.healthcheck
    if check is not None:
        check = msgspec.structs.replace(check, test=check.test[:1] + redact(check.test[1:], has_program=True))
    return msgspec.structs.replace(
        container,
        entrypoint=container.entrypoint and redact(container.entrypoint, has_program=True),
        command=container.command and redact(container.command, has_program=not container.entrypoint),
        healthcheck=check,
    )


def _redact_argument(word: str) -> str:
    """Hide an argument, except for the name of an option."""
    name, sign, _ = word.partition("=")
    if _OPTION.fullmatch(name):
        return f"{name}={HIDDEN}" if sign else name
    return HIDDEN


def _redact_variable(variable: str) -> str:
    name, sign, _ = variable.partition("=")
    return f"{name}={HIDDEN}" if sign else name


def _redact_driver_options[R: (Mount, NetworkAttachment)](record: R) -> R:
    return msgspec.structs.replace(record, driver_options=redact_options(record.driver_options))
