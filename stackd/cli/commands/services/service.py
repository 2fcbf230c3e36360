"""`stackd service` and `stackd ps`: list, inspect and manually change services."""

from __future__ import annotations

from functools import partial

import click

from stackd.api.control.service import (
    INSPECT,
    PAUSE,
    REMOVE_SERVICE,
    ROLLBACK,
    SCALE,
    SERVICES,
    TASKS,
    ListRequest,
    NameRequest,
    PauseRequest,
    ScaleRequest,
)
from stackd.api.views import ServiceView, TaskView
from stackd.base.errors import NotFound
from stackd.base.numbers import whole_number
from stackd.base.time import Duration
from stackd.cli.commands.host.local_view import local_option, or_local_view, print_local_tasks
from stackd.cli.commands.services.create_update import create, update
from stackd.cli.commands.services.lifecycle import restart, start, stop
from stackd.cli.commands.services.logs import logs
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, override_option, wait_options
from stackd.cli.render.formats import document, list_document
from stackd.cli.render.image_labels import with_image_labels
from stackd.cli.render.lists import print_services, print_tasks, services_of
from stackd.cli.render.results import report, result_option
from stackd.cli.render.services import format_service
from stackd.cli.targets import Needs, Resolver, complete_target, fetch_each, names_for, resolving
from stackd.cli.wait.service_change import change_services


@click.group(cls=Group, epilog=example("stackd service ls", "stackd service ps hello_web"))
def service() -> None:
    """Manage services."""


service.add_command(create)
service.add_command(update)
service.add_command(logs)
service.add_command(restart)
service.add_command(stop)
service.add_command(start)


@service.command(epilog=example("stackd service ls", "stackd service ls -o json"))
@click.option("--stack", default="", metavar="NAME", help="Only list services of this stack.")
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation, stack: str) -> None:
    """List services."""
    with invocation.daemon() as daemon:
        found = daemon.call(SERVICES, ListRequest(stack=stack)).items
    print_services(invocation, found)


@service.command(epilog=example("stackd service ps hello_web", "stackd service ps hello_web --no-trunc"))
@click.argument("names", nargs=-1, required=True, shell_complete=complete_target)
@click.option("--no-history", is_flag=True, help="Hide finished tasks.")
@click.option("--no-trunc", is_flag=True, help="Don't truncate IDs and errors.")
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ps(invocation: Invocation, names: tuple[str, ...], no_history: bool, no_trunc: bool) -> None:
    r"""List the tasks of services.

    NAMES are STACK_SERVICE, as in `stackd service ls`. Tasks are sorted by slot, newest first. Previous tasks are
    marked with \_.
    """
    with invocation.daemon() as daemon:
        tasks = _tasks_of(daemon, names, history=not no_history)
        found = services_of(daemon, tasks)
    print_tasks(invocation, tasks, found, no_trunc=no_trunc)


def _tasks_of(daemon: Daemon, names: tuple[str, ...], *, history: bool) -> list[TaskView]:
    tasks: list[TaskView] = []
    for name in names:
        lists, target = fetch_each(daemon, name, lambda one: daemon.call(TASKS, ListRequest(service=one, history=history)))
        tasks += (task for one in lists for task in one.items if not (target and target.task) or task.name == target.name)
    return tasks


@click.command("ps", epilog=example("stackd ps", "stackd ps --all shop_web"))
@click.argument("names", nargs=-1, shell_complete=complete_target)
@click.option("-a", "--all", "history", is_flag=True, help="Also show finished tasks.")
@local_option
@click.option("--no-trunc", is_flag=True, help="Don't truncate IDs and errors.")
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def list_running_tasks(invocation: Invocation, names: tuple[str, ...], history: bool, local: bool, no_trunc: bool) -> None:
    """List running tasks in the cluster.

    With NAMES, only lists the tasks of those stacks or services. `stackd service ps` also shows previous tasks.
    """
    show_local = partial(print_local_tasks, invocation, names, history=history)
    if local:
        show_local()
        return
    with or_local_view(invocation, show_local), invocation.daemon() as daemon:
        tasks = _tasks_of(daemon, names or ("",), history=history)
        found = services_of(daemon, tasks)
    print_tasks(invocation, tasks, found, no_trunc=no_trunc)


@service.command(epilog=example("stackd service inspect hello_web", "stackd service inspect hello_web -o json"))
@click.argument("name", shell_complete=complete_target)
@output_option("table", "json")
@host_option
@pass_invocation
def inspect(invocation: Invocation, name: str) -> None:
    """Show detailed information about a service, or all services of a stack."""
    with invocation.daemon() as daemon:
        details, target = fetch_each(daemon, name, lambda one: daemon.call(INSPECT, NameRequest(name=one)))
    if invocation.as_json:
        click.echo(
            list_document("ServiceDetailList", details) if target and target.is_stack else document("Service", details[0])
        )
    else:
        click.echo("\n\n".join(format_service(one, invocation.now()) for one in with_image_labels(invocation, details)))


@service.command(epilog=example("stackd service scale work_worker=5"))
@click.argument("targets", nargs=-1, required=True, metavar="NAME=REPLICAS...")
@override_option
@wait_options
@result_option
@host_option
@resolving(Needs.SERVICE, "targets", before="=")
@pass_invocation
def scale(invocation: Invocation, targets: tuple[str, ...], override: bool, detach: bool, timeout: Duration) -> None:
    """Scale one or more replicated services."""
    wanted = dict(map(_scale_target, targets))

    def change(daemon: Daemon) -> list[ServiceView]:
        return [
            daemon.call(SCALE, ScaleRequest(name=name, replicas=replicas, override=override))
            for name, replicas in wanted.items()
        ]

    change_services(invocation, tuple(wanted), change, detach=detach, timeout=timeout)


def _scale_target(text: str) -> tuple[str, int]:
    name, separator, number = text.partition("=")
    if not (name and separator and whole_number(number) is not None):
        raise click.UsageError(f"{text!r} is not of the form NAME=REPLICAS, such as hello_web=3")
    return name, int(number)


@service.command(epilog=example("stackd service rollback hello_web"))
@click.argument("name", shell_complete=complete_target)
@override_option
@wait_options
@result_option
@host_option
@resolving(Needs.SERVICE, "name")
@pass_invocation
def rollback(invocation: Invocation, name: str, override: bool, detach: bool, timeout: Duration) -> None:
    """Revert a service to its previous spec."""

    def roll_back(daemon: Daemon) -> list[ServiceView]:
        if warning := daemon.call(INSPECT, NameRequest(name=name)).rollback_warning:
            click.echo(f"warning: {warning}", err=True)
        return [daemon.call(ROLLBACK, NameRequest(name=name, override=override))]

    change_services(invocation, (name,), roll_back, detach=detach, timeout=timeout)


@service.command(epilog=example("stackd service pause hello_web", "stackd service resume hello_web"))
@click.argument("name", shell_complete=complete_target)
@result_option
@host_option
@resolving(Needs.SERVICE, "name")
@pass_invocation
def pause(invocation: Invocation, name: str) -> None:
    """Pause the rollout of a service, or the schedule of a job.

    Old and new tasks keep running, and failed tasks are replaced. `stackd service resume` or the next deployment resumes the
    rollout. New commits are still deployed; use `stackd source suspend` to stop that for all stacks of a source.
    """
    _pause(invocation, name, resume=False)


@service.command(epilog=example("stackd service resume hello_web"))
@click.argument("name", shell_complete=complete_target)
@result_option
@host_option
@resolving(Needs.SERVICE, "name")
@pass_invocation
def resume(invocation: Invocation, name: str) -> None:
    """Resume a paused rollout or schedule, or continue after a canary.

    The rollout may have been paused manually or because tasks failed. If its canary had not finished, a new one starts. While a
    canary runs or waits for a decision, this ends it and lets the update replace the old tasks.
    """
    _pause(invocation, name, resume=True)


def _pause(invocation: Invocation, name: str, *, resume: bool) -> None:
    with invocation.daemon() as daemon:
        one = daemon.call(PAUSE, PauseRequest(name=name, resume=resume))
    if one.runs is not None:
        report(one.name, f"{one.name}: the schedule is {'paused' if one.runs.paused else 'active'}")
        return
    report(one.name, f"{one.name}: {one.rollout.message if one.rollout else one.message}")


@service.command(epilog=example("stackd service rm hello_web --override"))
@click.argument("names", nargs=-1, required=True, shell_complete=complete_target)
@override_option
@result_option
@host_option
@pass_invocation
def rm(invocation: Invocation, names: tuple[str, ...], override: bool) -> None:
    """Remove one or more services. Volumes are kept.

    With --override, a service that a source manages is recreated at the next sync.
    """
    with invocation.daemon() as daemon:
        for name in names:
            try:
                daemon.call(REMOVE_SERVICE, NameRequest(name=name, override=override))
            except NotFound:
                if (target := Resolver(daemon).find(name)) is None:
                    raise
                (exact,) = names_for(Needs.EXACT_SERVICE, name, target)
                daemon.call(REMOVE_SERVICE, NameRequest(name=exact, override=override))
            report(name)
