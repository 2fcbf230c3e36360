"""Checks that services with a canary deployment have no settings that keep old and new tasks from running side by side."""

from __future__ import annotations

from stackd.spec.canary_conflicts import canary_conflicts
from stackd.spec.compose.keys import effective_task
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.stack import FailureAction, StackSpec


def check_canaries(stack: StackSpec, problems: PathProblems) -> None:
    for service in stack.services:
        if service.settings.canary is None:
            continue
        path = f"services.{service.name}.x-stackd.update.canary"
        for reason, remedy in canary_conflicts(effective_task(service), service.settings.mode):
            message = f"services.{service.name} cannot have a canary: {reason}"
            problems.key_error("spec.canary.conflict", message, path, f"{remedy}, or remove the canary")
        if service.settings.update.failure_action is FailureAction.CONTINUE:
            message = f"{path}: a failed canary does not stop the update, because failure_action is continue"
            problems.key_warning("spec.canary.ignored", message, path, "use failure_action: rollback or pause")
