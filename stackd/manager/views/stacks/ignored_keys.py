"""Warnings about the keys in a stack's file that are not in effect (see `manager.deploy.compose_keys`). Read-only."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import WarningView
from stackd.engine.state.values import IgnoredKey
from stackd.engine.state.view import View
from stackd.spec.compose.dialect import WORKING_DIRECTORY
from stackd.spec.stack import KeyEffect


def ignored_key_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield a warning for each ignored Compose key that affects what a service can reach or do, and one combined warning for
    the keys that only add names.
    """
    row = view.stacks.get(stack)
    ignored = [key for key in (row.ignored_keys or () if row is not None else ()) if view.service_named(key.service)]
    yield from (_warning(key) for key in ignored if key.effect not in (KeyEffect.NAMES, KeyEffect.SEED))
    if names := [key for key in ignored if key.effect is KeyEffect.NAMES]:
        keys, services = (
            ", ".join(sorted(set(words))) for words in zip(*((key.name, key.service) for key in names), strict=True)
        )
        yield WarningView(
            message=f"these keys are not in effect until the next change of {services}: {keys}",
            hint=f"to apply the keys now, add x-stackd: {{confirm: [{keys}]}} to these services",
        )


def _warning(key: IgnoredKey) -> WarningView:
    if key.name == WORKING_DIRECTORY:
        return WarningView(
            message=f"{key.service} keeps the host's {key.value} for ${{PWD}}{key.value}, as it was deployed without PWD",
            hint=f"write {key.value} to say so, or move the files into the project and write .{key.value}",
        )
    message = f"{key.service} runs without {key.name}: {key.value}"
    confirm = f"add x-stackd: {{confirm: [{key.name}]}} to the service"
    if key.effect is KeyEffect.UNSUPPORTED:
        return WarningView(message=f"{message}, which is not supported", hint=key.reason)
    if key.effect is KeyEffect.HOST:
        return WarningView(
            message=f"{message}, which was ignored when it was deployed",
            hint=f"to give the service this access to the host, {confirm}; otherwise remove the key",
        )
    return WarningView(message=f"{message} until its next change", hint=f"to apply the key now, {confirm}")
