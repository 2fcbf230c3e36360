"""Service and task tables with Docker's columns, shared by several commands."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click

from stackd.api.control.service import SERVICES, ListRequest
from stackd.api.views import ServiceView, TaskView
from stackd.base.time import Instant
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.formats import list_document, table, truncate_middle
from stackd.cli.render.humanize import SHORT_ID, ago, count, ports, replicas, yes_no
from stackd.cli.render.image_labels import with_image_labels
from stackd.cli.render.runs import last_run, next_run

_ERROR_WIDTH = 60
_PREVIOUS_TASK_MARK = " \\_ "
_STOPPED_STATES = ("shutdown", "remove")
_SERVICE_COLUMNS = ("ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS")


def print_list(
    invocation: Invocation,
    kind: str,
    items: Sequence[Any],
    format_table: Callable[[bool], str],
    names: Iterable[str] | None = None,
) -> None:
    """Print a list in the selected output format.

    `format_table` builds the normal or wide table. `names` overrides the item names that `-o name` prints.
    """
    match invocation.output:
        case "json":
            click.echo(list_document(kind, items))
        case "name":
            for name in (item.name for item in items) if names is None else names:
                click.echo(name)
        case form:
            click.echo(format_table(form == "wide"))


def print_services(invocation: Invocation, services: Sequence[ServiceView]) -> None:
    """Print services in the selected output format."""
    match invocation.output:
        case "json":
            click.echo(list_document("ServiceList", services))
        case "name":
            for service in services:
                click.echo(service.name)
        case form:
            click.echo(_service_table(with_image_labels(invocation, services), invocation.now(), wide=form == "wide"))


def _service_table(services: Sequence[ServiceView], now: Instant, *, wide: bool) -> str:
    """Format services as a table. It has columns for runs only if a job that runs on a schedule or by hand is listed."""
    columns: tuple[str, ...] = _SERVICE_COLUMNS
    rows = [_service_row(service) for service in services]
    if any(service.runs for service in services):
        columns += ("LAST RUN", "NEXT RUN")
        runs = ((last_run(one.runs, now), next_run(one.runs, now)) if one.runs else ("", "") for one in services)
        rows = [(*row, *more) for row, more in zip(rows, runs, strict=True)]
    if wide:
        columns += ("HEALTH", "CONVERGED", "ROLLOUT", "MESSAGE")
        rows = [(*row, *_service_details(service)) for row, service in zip(rows, services, strict=True)]
    return table(columns, rows)


def _service_row(service: ServiceView) -> tuple[str, ...]:
    return (
        service.id[:SHORT_ID],
        service.name,
        service.mode,
        replicas(service),
        service.image,
        ports(service.ports),
    )


def _service_details(service: ServiceView) -> tuple[str, ...]:
    rollout = service.rollout.state.replace("_", " ") if service.rollout else ""
    return (service.health, yes_no(service.converged), rollout, service.message)


def services_of(daemon: Daemon, tasks: Iterable[TaskView]) -> Sequence[ServiceView]:
    """Fetch the services of the running tasks, so that `print_tasks` can show their ports."""
    names = sorted({task.service for task in tasks if task.state == "running"})
    return daemon.call(SERVICES, ListRequest(names=tuple(names))).items if names else ()


def print_tasks(invocation: Invocation, tasks: Sequence[TaskView], services: Iterable[ServiceView], *, no_trunc: bool) -> None:
    """Print tasks in the selected output format. With `no_trunc`, don't truncate IDs and errors."""
    match invocation.output:
        case "json":
            click.echo(list_document("TaskList", tasks))
        case "name":
            for task in tasks:
                click.echo(task.id)
        case form:
            if not no_trunc:
                tasks = with_image_labels(invocation, tasks)
            click.echo(task_table(tasks, services, invocation.now(), no_trunc=no_trunc or form == "wide", wide=form == "wide"))


def task_table(
    tasks: Sequence[TaskView],
    services: Iterable[ServiceView],
    now: Instant,
    *,
    no_trunc: bool = False,
    wide: bool = False,
) -> str:
    """Format tasks like `docker service ps`: by slot, newest first, with previous tasks indented and marked."""
    by_name = {service.name: service for service in services}
    headers: tuple[str, ...] = ("ID", "NAME", "IMAGE", "NODE", "DESIRED STATE", "CURRENT STATE", "ERROR", "PORTS")
    if wide:
        headers = (*headers, "EXIT CODE", "CONTAINER", "PID", "MESSAGE", "REASON", "REVISION")
    rows: list[tuple[str, ...]] = []
    previous_name = ""
    for task in tasks:
        own_name = f"{task.name} (canary)" if task.canary else task.name
        name = f"{_PREVIOUS_TASK_MARK}{own_name}" if task.name == previous_name else own_name
        previous_name = previous_name if task.canary else task.name
        row = _task_row(task, name, by_name.get(task.service), now, no_trunc)
        rows.append((*row, *_task_details(task)) if wide else row)
    return table(headers, rows)


def _task_row(task: TaskView, name: str, service: ServiceView | None, now: Instant, no_trunc: bool) -> tuple[str, ...]:
    error = task.error or (task.message if task.state in ("pending", "unknown") else "")
    failures = (
        f" ({count(task.failures, 'failure')} before)" if task.failures and task.desired_state not in _STOPPED_STATES else ""
    )
    return (
        task.id if no_trunc else task.id[:SHORT_ID],
        name,
        task.image,
        task.node,
        task.desired_state.capitalize(),
        f"{task.state.capitalize()} {ago(task.updated_at, now)}".rstrip() + failures,
        _quoted(error, no_trunc),
        _host_ports(task, service),
    )


def _quoted(error: str, no_trunc: bool) -> str:
    if not error:
        return ""
    return f'"{" ".join(error.split()) if no_trunc else truncate_middle(error, _ERROR_WIDTH)}"'


def _host_ports(task: TaskView, service: ServiceView | None) -> str:
    """Format the ports that a running task publishes on its own node, for the PORTS column of a task table: its service's
    host-mode ports, as Docker shows them, and ports assigned to this task alone.
    """
    if service is None or task.state != "running":
        return ""
    given = {(port.protocol, port.target) for port in task.ports}
    fixed = (port for port in service.ports if port.mode == "host" and (port.protocol, port.target) not in given)
    return ports((*fixed, *task.ports))


def _task_details(task: TaskView) -> tuple[str, ...]:
    exit_code = "" if task.exit_code is None else str(task.exit_code)
    position = f"{task.file}:{task.line}" if task.file else ""
    revision = " ".join(filter(None, (task.revision[:SHORT_ID], position)))
    return (exit_code, task.container_id[:SHORT_ID], str(task.pid or ""), task.message, _reason(task), revision)


def _reason(task: TaskView) -> str:
    """Return the reason why a task was stopped, or else why it was created."""
    return f"stopped: {task.why_stopped}" if task.why_stopped else task.why_made
