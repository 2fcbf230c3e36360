"""Resolves the names that users type to stacks, services and tasks, for commands and for completion (design/services)."""

from __future__ import annotations

import enum
import functools
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import click

from stackd.api.control.service import SERVICES, STACKS, STATUS, TASKS, ListRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import ServiceView, TaskView
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.cli.checkout_sources import current_checkout, stacks_here
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.guesses.vocabulary import KINDS

_MIN_ID_PREFIX = 4
_CHOICES_SHOWN = 5
_UNKNOWN = "service.unknown"
_CONTAINER_NAME = re.compile(r"(.+)[-_](\d+)")


@dataclass(frozen=True, slots=True)
class Target:
    """A stack, a service or a task, with the services that it has, is or belongs to. `is_exact` is False if the user's name was
    only an abbreviation, such as `web` for `shop_web`.
    """

    name: str
    services: tuple[ServiceView, ...]
    is_stack: bool = False
    task: TaskView | None = None
    is_exact: bool = True

    @property
    def stack(self) -> str:
        return self.services[0].stack

    @property
    def service_names(self) -> list[str]:
        return [one.name for one in self.services]

    def covers(self, subject: str) -> bool:
        """Return True if a service or task of the target's stack, given by its name, is the target or a part of it."""
        return self.is_stack or f"{subject}.".startswith(f"{self.name}.")


class Resolver:
    """Looks up names among the objects that the caller may see. Each list is fetched at most once."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon

    @functools.cached_property
    def services(self) -> list[ServiceView]:
        return [one for one in self._daemon.call(SERVICES, ListRequest()).items if not one.removing]

    @functools.cached_property
    def _tasks(self) -> Sequence[TaskView]:
        return self._daemon.call(TASKS, ListRequest()).items

    @property
    def stacks(self) -> list[str]:
        return sorted({one.stack for one in self.services if one.stack})

    def completions(self, prefix: str) -> list[str]:
        names = {
            *self.stacks,
            *(one.name for one in self.services),
            *(one.name for one in (self._tasks if "." in prefix else ())),
        }
        return sorted(name for name in names if name.startswith(prefix))

    def find(self, name: str) -> Target | None:
        """Return the object that a name stands for, or None. Raises NotFound if it fits several."""
        found = (self._stack_alone(name) or next(filter(None, self._matches(name)), [])) if name else []
        if len(found) > 1:
            raise NotFound(_UNKNOWN, f'"{name}" is ambiguous', hint=hint_with(name, [one.name for one in found]))
        return found[0] if found else None

    def require(self, name: str) -> Target:
        if (target := self.find(name)) is None:
            hint = "run `stackd service ls` to list the services"
            raise NotFound(_UNKNOWN, f'no stack, service or task named "{name}"', hint=hint)
        return target

    def require_all(self, names: Sequence[str]) -> list[Target]:
        """Resolve several names. `shop web db` and `deployment web` name only services, unless `web` is a full name."""
        exact = {*self.stacks, *(one.name for one in self.services)}
        if names[1:] and (exact.isdisjoint(names[1:]) if names[0] in exact else names[0] in KINDS):
            joined = [self.find(f"{names[0]}/{name}") for name in names[1:]]
            if all(joined):
                return list(filter(None, joined))
        return list(map(self.require, names))

    def _stack_alone(self, name: str) -> list[Target]:
        """Match a stack whose name no service has, without listing the services of all other stacks."""
        if "services" in vars(self) or all(stack.name != name for stack in self._daemon.call(STACKS, Empty()).items):
            return []
        try:
            members = self._daemon.call(SERVICES, ListRequest(stack=name)).items
            namesakes = self._daemon.call(SERVICES, ListRequest(names=(name,))).items
        except NotFound, Refused:  # the stack is gone, or the caller may see only some services
            return []
        return [] if any(name in (one.name, one.id) for one in namesakes) else _stack_among(members, name)

    def _matches(self, name: str) -> Iterator[list[Target]]:
        """Yield the matches of each way to read a name, in order of precedence."""
        yield self._services_if(lambda one: name in (one.name, one.id))
        yield self._stack(name)
        yield self._services_if(lambda one: name in _abbreviations(one), is_exact=False)
        kind, _, rest = name.partition("/")
        if rest and KINDS.get(kind) == "stack":
            yield self._stack(rest)
        elif rest and KINDS.get(kind) in ("service", "task"):
            yield from ([one for one in found if not one.is_stack] for found in self._matches(rest))
        yield self._tasks_named(name)
        if len(name) >= _MIN_ID_PREFIX:
            tasks = [task for task in self._tasks if task.id.startswith(name) or task.container_id.startswith(name)]
            yield self._services_if(lambda one: one.id.startswith(name)) + self._with_services(tasks)
        if container := _CONTAINER_NAME.fullmatch(name):
            yield self._tasks_named(".".join(container.groups()))

    def _services_if(self, fits: Callable[[ServiceView], bool], *, is_exact: bool = True) -> list[Target]:
        return [Target(one.name, (one,), is_exact=is_exact) for one in self.services if fits(one)]

    def _stack(self, name: str) -> list[Target]:
        return _stack_among(self.services, name)

    def _tasks_named(self, name: str) -> list[Target]:
        """Match `shop_web.1`, `web.1`, a log's prefix `shop_web.1@host1`, or a container's name `shop_web.1.ID`."""
        name, _, node = name.partition("@")
        wanted = {
            one.name + name.removeprefix(short)
            for one in self.services
            for short in (one.name, *_abbreviations(one))
            if name.startswith(f"{short}.")
        }
        newest: dict[str, TaskView] = {}
        for task in self._tasks if wanted else ():
            if not wanted.isdisjoint((task.name, f"{task.name}.{task.id}")) and node in ("", task.node):
                known = newest.setdefault(task.name, task)
                if task.state == "running" != known.state:
                    newest[task.name] = task
        return self._with_services([newest[name]] if name in newest else list(newest.values()))

    def _with_services(self, tasks: Sequence[TaskView]) -> list[Target]:
        return [Target(task.name, (one,), task=task) for task in tasks for one in self.services if one.name == task.service]


def _stack_among(services: Iterable[ServiceView], name: str) -> list[Target]:
    own = (one for one in services if one.stack == name and not one.removing)
    members = tuple(one for one in own if not (one.runs and one.runs.one_off_of))
    return [Target(name, members, is_stack=True)] if members else []


def _abbreviations(service: ServiceView) -> tuple[str, ...]:
    key = service.name.removeprefix(f"{service.stack}_")
    return key, *(f"{service.stack}{separator}{key}" for separator in "/-.")


def source_of(daemon: Daemon, target: Target) -> str:
    """Return the name of the source that deploys a target, or ""."""
    return next((one.source for one in daemon.call(STACKS, Empty()).items if one.name == target.stack), "")


def hint_with(name: str, choices: Sequence[str]) -> str:
    """Return a hint that repeats the current command with each of `choices` in place of `name`, or added if `name` is ""."""
    ctx = click.get_current_context()
    typed, depth = ctx.ensure_object(Invocation).shown_arguments, len(ctx.command_path.split()) - 1
    pattern = re.compile(rf"{re.escape(name)}($|[=:])")
    places = (at for at in range(depth, len(typed)) if name and pattern.match(typed[at]) and typed[at - 1] != "--context")
    at = next(places, len(typed))
    suffix = "".join(typed[at : at + 1]).removeprefix(name)
    lines = (shlex.join(("stackd", *typed[:at], one + suffix, *typed[at + 1 :])) for one in choices[:_CHOICES_SHOWN])
    return f"did you mean {' or '.join(f'`{line}`' for line in lines)}?" if choices else "run `stackd stack ls` to list stacks"


def complete_target(ctx: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Complete the name of a stack, service or task for the shell. An unreachable cluster gives no names."""
    with suppress(StackdError, click.UsageError), ctx.ensure_object(Invocation).daemon() as daemon:
        return Resolver(daemon).completions(prefix)
    return []


def fetch_each[T](
    daemon: Daemon, name: str, fetch: Callable[[str], T], *, by_task: bool = False
) -> tuple[list[T], Target | None]:
    """Call `fetch` with a name or, if the daemon doesn't know it, with each service (or the task) that it resolves to. Return
    the results, and the target if it had to be resolved.
    """
    try:
        return [fetch(name)], None
    except StackdError as error:
        if error.code != _UNKNOWN or (target := Resolver(daemon).find(name)) is None:
            raise
    return list(map(fetch, [target.task.id] if by_task and target.task else target.service_names)), target


class Needs(enum.Enum):
    """The objects that a command's request can name."""

    ANY = enum.auto()
    SERVICES = enum.auto()
    SERVICE_OR_TASK = enum.auto()
    SERVICE = enum.auto()
    """For a change. A stack or a task gets a hint instead."""
    EXACT_SERVICE = enum.auto()
    """For a removal or a new definition. An abbreviation gets a hint too."""


def resolving(needs: Needs, *parameters: str, before: str = "") -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Make a command start over with resolved names if the daemon doesn't know those in `parameters`. A name that the daemon
    knows thus keeps its meaning, and costs no lookup. With `before`, a value has the form NAME<before>REST.
    """

    def rename(resolver: Resolver, value: str) -> list[str]:
        name, separator, rest = value.partition(before) if before else (value, "", "")
        target = resolver.find(name) if separator == before else None
        return [one + separator + rest for one in names_for(needs, name, target)] if target else [value]

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(command)
        def wrapper(**given: Any) -> None:
            try:
                return command(**given)
            except StackdError as error:
                if error.code != _UNKNOWN or given.get("local"):  # only the leader lists names
                    raise
                with click.get_current_context().ensure_object(Invocation).daemon() as daemon:
                    resolve = functools.partial(rename, Resolver(daemon))
                    resolved = given | {
                        key: resolve(value)[0]
                        if isinstance(value, str)
                        else tuple(new for one in value for new in resolve(one))
                        for key, value in given.items()
                        if key in parameters and value
                    }
                if resolved == given:
                    raise
            return command(**resolved)

        return wrapper

    return decorate


def narrowed_to_checkout(daemon: Daemon, stacks: list[str]) -> list[str]:
    """Return those of several `stacks` that the checkout around the working directory deploys, or else all of them."""
    if len(stacks) < 2 or current_checkout() is None:
        return stacks
    own = stacks_here(daemon.call(STATUS, Empty()).sources)
    return [stack for stack in stacks if stack in own] or stacks


def names_for(needs: Needs, typed: str, target: Target) -> list[str]:
    """Return the names to send for a target. Raises NotFound, with the commands to choose from, if it doesn't fit."""
    if target.task is not None and needs in (Needs.ANY, Needs.SERVICE_OR_TASK):
        return [target.task.id]
    if needs is Needs.ANY:
        return [target.name]
    is_guess = target.is_stack or target.task is not None or (needs is Needs.EXACT_SERVICE and not target.is_exact)
    if (needs in (Needs.SERVICE, Needs.EXACT_SERVICE) and is_guess) or (
        needs is not Needs.SERVICES and len(target.services) > 1
    ):
        what = ": it is a stack" if target.is_stack else ": it is a task" if target.task else ""
        raise NotFound(_UNKNOWN, f'no service named "{typed}"{what}', hint=hint_with(typed, target.service_names))
    return target.service_names
