"""Computes the DNS names under which a service is reachable on a network."""

from __future__ import annotations

from stackd.api.agent.messages import Assignment
from stackd.spec.stack import NetworkAttachment


def service_names(task: Assignment, attachment: NetworkAttachment) -> tuple[str, ...]:
    """Return the DNS names that all tasks of a service share: its full name and aliases, each also with Swarm's `tasks.`
    prefix.
    """
    names = tuple(dict.fromkeys((*attachment.aliases, task.service)))
    return (*names, *(f"tasks.{name}" for name in names))
