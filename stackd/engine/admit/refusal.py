"""The exception that rejects a command during admission, and lookup helpers that raise it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from stackd.base.errors import Refused
from stackd.base.refs import follows_tags
from stackd.engine.admit.inputs import Rejected, Violation
from stackd.engine.state.model import Service, Stack
from stackd.engine.state.values import SourceKind
from stackd.engine.state.view import View

_SUGGESTED = 3


class Refusal(Exception):
    """Raised to reject a command. Admission always catches it and returns its `reply` to the caller."""

    def __init__(self, code: str, message: str, hint: str = "", violations: tuple[Violation, ...] = ()) -> None:
        super().__init__(message)
        self.reply = Rejected(code=code, message=message, hint=hint, violations=violations)


@contextmanager
def refusals_as_errors() -> Iterator[None]:
    """Turn a Refusal in the block into a Refused error, for checks of admission that run before a command is submitted."""
    try:
        yield
    except Refusal as refusal:
        raise Refused(refusal.reply.code, refusal.reply.message, hint=refusal.reply.hint or None) from None


def service_of(view: View, name: str, version: int | None = None) -> Service:
    """Return the service with the given full name. Raises Refusal if it does not exist or is not at the expected `version`."""
    service = view.service_named(name)
    if service is None:
        raise Refusal("service.unknown", f'no service named "{name}"', hint_for_service(view, name))
    if version is not None and version != service.version:
        raise Refusal(
            "service.stale",
            f"{name} has changed: it is at version {service.version}, but the request is based on version {version}",
            "inspect the service again and retry the request",
        )
    return service


def hint_for_service(view: View, name: str) -> str:
    """Return a hint for an unknown service name. Compose users often omit the stack prefix, so matching names are suggested."""
    names = (service.name for service in view.services.values() if service.name == f"{service.stack}_{name}")
    meant = " or ".join(f'"{one}"' for one in sorted(names)[:_SUGGESTED])
    return f"did you mean {meant}?" if meant else "run `stackd service ls` to list the services"


def check_not_stopped(service: Service, verb: str) -> None:
    if service.stop is not None:
        raise Refusal("service.stopped", f"cannot {verb} {service.name}: it is stopped", f"run `stackd start {service.name}`")


def stack_of(view: View, name: str) -> Stack:
    """Return the stack with the given name. Raises Refusal if it does not exist."""
    stack = view.stacks.get(name)
    if stack is None:
        raise Refusal("stack.unknown", f'no stack named "{name}"', "run `stackd stack ls` to list the stacks")
    return stack


def check_not_owned(view: View, stack_name: str, *, override: bool) -> None:
    """Raise Refusal for a manual change to a stack that a GitOps source owns, because the next sync would undo it."""
    stack = view.stacks.get(stack_name)
    if stack is not None and stack.owner.source and not override:
        raise Refusal(
            "deploy.owned",
            f'stack "{stack_name}" is owned by source "{stack.owner.source}"',
            f"{hint_for_owned_stack(view, stack)}, or use --override to change the stack until the next sync",
        )


def hint_for_owned_stack(view: View, stack: Stack) -> str:
    """Return how to change a stack through the source that owns it."""
    file = stack.owner.file or "its file"
    source = view.sources.get(stack.owner.source)
    if source is None:
        return f"edit {file} in the source"
    if source.kind is SourceKind.DIRECTORY:
        return f"edit {file} in {source.location} and save it"
    if follows_tags(source.ref):
        return f"edit {file}, commit, and push a release tag"
    return f"edit {file}, commit, and run `git push`"


def hint_against_adopting(view: View, stack: Stack) -> str:
    """Return the hint for a manual deployment over a source's stack. `--adopt` ends its deployments, so it comes last."""
    return (
        f"{hint_for_owned_stack(view, stack)}; for a separate stack, use another name; "
        "only to stop deploying it from the source, use --adopt"
    )
