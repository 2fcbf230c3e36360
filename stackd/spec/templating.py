"""Validates templates in service settings, such as `{{.Task.Slot}}`. The agent renders them (semantics 25).

A setting is rendered with example values, as Swarm does when a service is created, so an unknown field fails here and not on
the node. Templates in configs and secrets are checked only by the agent, because their references depend on the task.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from stackd.base.errors import StackdError

if TYPE_CHECKING:
    from stackd.spec.stack import TaskSpec
    from stackd.spec.template.functions import Value

DRIVER = "golang"
"""The only supported template driver for configs and secrets."""


FILE_FUNCTIONS = ("config", "secret", "variable")
"""Template functions that return a config, a secret, or one variable of an env file stored as a secret."""


class _AnyLabel(Mapping[str, "Value"]):
    """A mapping that contains every key. It stands in for `.Service.Labels` when a Go template is test-rendered before the real
    labels are known.
    """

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


def uses_task_port(spec: TaskSpec) -> bool:
    """Return True if a task with one published port learns which port to listen on from the template `{{.Task.Port}}` in its
    environment, and does not ask for the `host` network.

    If it runs without its own network namespace, it can then be assigned a port other than the `target` in its spec.
    """
    on_host = any(one.network == "host" for one in spec.networks)
    return len(spec.ports) == 1 and not on_host and any(".Task.Port" in variable for variable in spec.container.env)


def check_setting(text: str, *, files: bool = False) -> None:
    """Raise StackdError `spec.template.bad` if `text` contains a template that cannot be rendered.

    With `files`, the template may reference the task's configs and secrets, as environment values can.
    """
    if "{{" not in text:
        return
    from stackd.spec.template import (
        FUNCTIONS,  # imported lazily: few files have templates
        TemplateError,
        parse,
        render,
    )

    functions = {**FUNCTIONS, **dict.fromkeys(FILE_FUNCTIONS, lambda *_: "content")} if files else FUNCTIONS
    try:
        render(parse(text, functions.keys()), _EXAMPLE, functions)
    except TemplateError as error:
        hint = (
            "use .Service.ID, .Service.Name, .Service.Labels, .Node.ID, .Node.Hostname, .Task.ID, .Task.Name, "
            ".Task.Slot or, for a service that publishes a port, .Task.Port; "
            'to pass {{ on to the program, write {{"{{"}}'
        )
        raise StackdError("spec.template.bad", str(error), hint=hint) from error
