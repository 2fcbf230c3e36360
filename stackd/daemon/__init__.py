"""The daemon, which builds and connects all components. Only this package constructs adapters, reads the system clock and sets
up logging.

The entry points import the components lazily, so that client commands start quickly.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from stackd.daemon.options import Observer, UpOptions

if TYPE_CHECKING:
    from stackd.api.node import StopTasksProgress

__all__ = ["Observer", "UpOptions", "run_down", "run_stop_tasks", "run_up"]


def run_up(options: UpOptions, observer: Observer | None = None) -> int:
    """Run a node in the foreground until a signal or `stackd down` stops it, and return the exit code.

    Tasks keep running after a signal. Raises StackdError, without changing anything, if the node can't start. `stackd daemon`
    calls this with `options.waits` set.
    """
    from stackd.daemon.function_annotations import free_function_annotations

    free_function_annotations()  # before the large imports
    from stackd.daemon.main import run_node

    return run_node(options, observer)


def run_down(options: UpOptions, observer: Observer | None = None) -> int:
    """Remove every task and stack of a node whose daemon is not running, and return the exit code. Raises StackdError, without
    changing anything, if the node can't be started for this.
    """
    from stackd.daemon.main import run_node_down

    return run_node_down(options, observer)


def run_stop_tasks(options: UpOptions) -> list[StopTasksProgress]:
    """Stop the tasks of a node whose daemon is not running, for a shutdown of the host. Raises StackdError."""
    from stackd.daemon.main import stop_node_tasks

    return stop_node_tasks(options)
