"""Admission of what `apply --build` has done with inactive bases, which the user's Docker may not remember (design/builds)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.inputs import ApplyStacks
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.base_fallbacks import built_services
from stackd.engine.state.view import View

BUILT_SERVICES_KEPT = 256


def check_bypassed_bases(view: View, given: ApplyStacks) -> None:
    """Raise Refusal if an existing image has stood in for a base that stackd has built for the stack before."""
    for name, service in given.bypassed_bases:
        stack = view.stacks.get(name)
        if stack is not None and service in built_services(view, stack.owner.source, name):
            message = (
                f"cannot deploy {name}: the build of {name}_{service} has failed, "
                "and the existing image may be older than the one that stackd has built before"
            )
            raise Refusal("build.base.failed", message, "repair that build, or remove the service to use the existing image")


def record_built_bases(draft: Draft, given: ApplyStacks) -> None:
    """Add the bases that the user has built to the records of their stacks."""
    for name, service in given.built_bases:
        stack = draft.stacks.get(name)
        if stack is not None and name in given.stack_names and service not in stack.built_services:
            draft.put(replace(stack, built_services=(*stack.built_services, service)[-BUILT_SERVICES_KEPT:]))
