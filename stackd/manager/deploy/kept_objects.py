"""Tells a plan's reader which networks, configs and secrets outlive their definition, because other stacks use them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from stackd.api.views import WarningView
from stackd.engine.admit.commands.services.objects import format_names
from stackd.engine.admit.commands.services.stack_objects import objects_of
from stackd.engine.admit.references import find_object, services_needing
from stackd.engine.state.view import View
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.stack import ExternalKind


def kept_object_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield a warning for each object that a deployment takes out of one of `stacks`, and that services go on using."""
    for kind in ExternalKind:
        defined = (row for stack in sorted(stacks) for row in objects_of(before, kind, stack) if not row.removing)
        for old in defined:
            new = find_object(after, kind, old.name)
            if new is None or not new.removing:
                continue
            users = sorted({service.stack for service in services_needing(after, kind, old.name)} - {old.stack})
            if users:
                yield WarningView(
                    message=f'the {kind} "{old.name}" of {old.stack} stays until its last user has gone: {format_names(users)}',
                    hint=f"to keep it for good, define it in another stack, or under {kind}s in {CLUSTER_FILE}",
                )
