"""Puts the values of encrypted variables into a task's environment and commands, in place of their placeholders. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from stackd.agent.executor.shell_scripts import fill_script, script_index
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import BlobDigest
from stackd.base.masking import Mask
from stackd.spec.env.placeholders import fill
from stackd.spec.stack import ContainerSpec


def with_secret_variables(container: ContainerSpec, files: Mapping[BlobDigest, bytes]) -> ContainerSpec:
    """Return a container with its values, and without their secrets, which aren't mounted. Raises TaskFault."""
    values = _values(container, files)
    for ref in container.secrets:
        if ref.variable and ref.variable not in values:
            raise TaskFault("agent.template", f"waiting for the value of {ref.variable}", retry=Retry.LATER)
    if not values:
        return container
    try:
        return _filled(container, values)
    except StackdError as error:
        raise TaskFault("agent.template", error.message) from None


def hide_secret_program(message: str, container: ContainerSpec, files: Mapping[BlobDigest, bytes]) -> str:
    """Hide the values in the names of a task's programs, which the error of a failed start quotes."""
    values = _values(container, files)
    if not message or not values:
        return message
    commands = [container.entrypoint, container.command, container.healthcheck.test[1:] if container.healthcheck else None]
    programs = " ".join(command[0].partition(" ")[0] for command in commands if command)
    return Mask({value: name for name, value in values.items() if name in programs})(message)


def _values(container: ContainerSpec, files: Mapping[BlobDigest, bytes]) -> dict[str, str]:
    refs = (ref for ref in container.secrets if ref.variable and ref.digest in files)
    return {ref.variable: files[ref.digest].decode(errors="surrogateescape") for ref in refs}


def _filled(container: ContainerSpec, values: Mapping[str, str]) -> ContainerSpec:
    check = container.healthcheck
    if check is not None:
        script = 1 if check.test[:1] == ("CMD-SHELL",) else script_index(check.test)
        check = replace(check, test=_fill_all(check.test, values, script))
    entrypoint = container.entrypoint or ()
    argv = (*entrypoint, *(container.command or ()))
    argv = _fill_all(argv, values, script_index(argv))
    return replace(
        container,
        env=_fill_all(container.env, values),
        entrypoint=container.entrypoint and argv[: len(entrypoint)],
        command=container.command and argv[len(entrypoint) :],
        healthcheck=check,
        secrets=tuple(ref for ref in container.secrets if not ref.variable),
    )


def _fill_all(texts: tuple[str, ...], values: Mapping[str, str], script: int | None = None) -> tuple[str, ...]:
    """Fill in texts, of which the one at the index `script` is run by a shell. A value that is the whole script is code."""
    filled = []
    for index, text in enumerate(texts):
        if index == script and text not in values:
            filled.append(fill_script(text, values))
        else:
            filled.append(fill(text, lambda found: values.get(found[0])))
    return tuple(filled)
