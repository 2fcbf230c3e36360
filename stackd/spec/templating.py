"""Templates in settings, such as `{{.Task.Slot}}`: whether they can be filled in. The agent does it (semantics 25).

A setting is tried with made-up values, as Swarm does when a service is created: what names something that no task has is
an error here, not on the node. Contents of configs and secrets are only looked at by the agent, since what they name
depends on the task.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from stackd.base.errors import StackdError

if TYPE_CHECKING:
    from stackd.spec.stack import TaskSpec
    from stackd.spec.template.functions import Value

DRIVER = "golang"
"""The one template driver of configs and secrets."""


FILE_FUNCTIONS = ("config", "secret", "variable")
"""What gives the content of a config or secret, and one variable of an env file that is a secret."""


class _AnyLabel(Mapping[str, "Value"]):
    """Labels of which nobody knows yet which there are."""

    def __getitem__(self, key: str) -> Value:
        return "label"

    def __contains__(self, key: object) -> bool:
        return True

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __len__(self) -> int:
        return 0


_EXAMPLE: Mapping[str, Value] = {
    "Service": {"ID": "serviceid", "Name": "stack_service", "Labels": _AnyLabel()},
    "Node": {"ID": "nodeid", "Hostname": "node", "Platform": {"OS": "linux", "Architecture": "x86_64"}},
    "Task": {"ID": "taskid", "Name": "stack_service.1.taskid", "Slot": "1", "Port": "80"},
}


def listens_where_told(spec: TaskSpec) -> bool:
    """Whether its tasks ask for the port to listen on, so that one without a network of its own can get another than the target
    of the port that it publishes."""
    on_host = any(one.network == "host" for one in spec.networks)
    return len(spec.ports) == 1 and not on_host and any(".Task.Port" in variable for variable in spec.container.env)


def check_setting(text: str, *, files: bool = False) -> None:
    """Raises StackdError `spec.template.bad` where `text` holds a template that can't be filled in. With `files` it may name
    the task's configs and secrets, as the environment may."""
    if "{{" not in text:
        return
    from stackd.spec.template import (
        FUNCTIONS,  # few files have templates
        TemplateError,  # few files have templates
        parse,  # few files have templates
        render,  # few files have templates
    )

    functions = {**FUNCTIONS, **dict.fromkeys(FILE_FUNCTIONS, lambda *_: "content")} if files else FUNCTIONS
    try:
        render(parse(text, functions.keys()), _EXAMPLE, functions)
    except TemplateError as error:
        hint = (
            "there are .Service.ID, .Service.Name, .Service.Labels, .Node.ID, .Node.Hostname, .Task.ID, .Task.Name, .Task.Slot "
            "and, for a service that publishes a port, .Task.Port"
        )
        raise StackdError("spec.template.bad", str(error), hint=hint) from error
