"""`--local` for `status`, `ps` and `logs`: what this node knows by itself. They also show it when there is no leader."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import click
import msgspec

from stackd.api.node import LOCAL_NODE, LOCAL_TASKS, LocalTasks, LocalTasksRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.cli.core.invocation import Invocation
from stackd.cli.render.formats import document, format_details, table
from stackd.cli.render.humanize import ago

_NO_ANSWER = ("manager.no_leader", "manager.leader_lost", "daemon.not_a_manager", "daemon.locked", "daemon.excluded")

local_option = click.option(
    "--local", is_flag=True, help="Show only what this node knows. Works on workers, and without a leader."
)


@contextmanager
def or_local_view(invocation: Invocation, show: Callable[[], None]) -> Iterator[None]:
    """Call `show` if the block fails while this node has no leader. The error is still raised, and output for programs is
    unchanged.
    """
    try:
        yield
    except StackdError as error:
        if error.code in _NO_ANSWER and invocation.is_local and invocation.output in ("table", "wide"):
            with suppress(StackdError):
                if not _tasks(invocation).connected or error.code.startswith("manager."):
                    click.echo("No leader is reachable. This is only what this node knows:\n", err=True)
                    show()
        raise


def print_local_status(invocation: Invocation) -> None:
    with invocation.local_daemon() as daemon:
        node, tasks = daemon.call(LOCAL_NODE, Empty()), daemon.call(LOCAL_TASKS, LocalTasksRequest())
    if invocation.as_json:
        click.echo(document("LocalStatus", msgspec.structs.asdict(node) | {"connected": tasks.connected, "tasks": tasks.items}))
        return
    leader = "connected" if tasks.connected else "not connected"
    lines = {"Node": f"{tasks.node} ({node.state})", "Cluster": node.cluster, "Leader": leader, "Waiting for": node.message}
    click.echo(f"{format_details(lines)}\n\n{_task_table(invocation, tasks)}")


def print_local_tasks(invocation: Invocation, names: tuple[str, ...], *, history: bool) -> None:
    tasks = _tasks(invocation, names, history=history)
    if invocation.as_json:
        click.echo(document("LocalTaskList", tasks))
    elif invocation.output == "name":
        click.echo("".join(f"{one.id}\n" for one in tasks.items), nl=False)
    else:
        click.echo(_task_table(invocation, tasks))


def _tasks(invocation: Invocation, names: tuple[str, ...] = (), *, history: bool = False) -> LocalTasks:
    with invocation.local_daemon() as daemon:
        return daemon.call(LOCAL_TASKS, LocalTasksRequest(names=names, history=history))


def _task_table(invocation: Invocation, tasks: LocalTasks) -> str:
    rows = (
        (
            one.id[:12],
            one.name,
            f"{one.state.capitalize()} {ago(one.since, invocation.now())}",
            "; ".join(filter(None, (one.error, one.waits and f"waits for a leader: {one.waits}"))),
        )
        for one in tasks.items
    )
    return table(("ID", "LOCAL TASK", "CURRENT STATE", "MESSAGE"), rows)
