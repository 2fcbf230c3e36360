"""The demo's options, its checks of the host, and its exit code."""

from __future__ import annotations

import asyncio
import errno
import shutil
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NoReturn

import click

from stackd.api.transport.client import silence_grpc_logging
from stackd.base.errors import StackdError
from stackd.cli.core.errors import RolloutFailed, exit_code, format_error
from stackd.cli.core.exit import run_and_exit
from stackd.cli.core.options import example
from stackd.cli.demo import story
from stackd.cli.demo.node import DemoNode, temporary_node
from stackd.cli.demo.repository import DEFAULT_PORT
from stackd.cli.demo.signals import interrupt_on_signals
from stackd.daemon.executors import AUTO, DOCKER, PROCESS
from stackd.daemon.state.identity import load_identity

_PORTS_TO_TRY = 100


@click.command(epilog=example("make demo", "make demo ARGS='--once --executor docker'"))
@click.option("--once", is_flag=True, help="Check the rollout, the rollback and every request, then clean up and exit.")
@click.option(
    "--executor", type=click.Choice((AUTO, DOCKER, PROCESS)), help="Task executor (default: process; auto with --docker-host)."
)
@click.option("--docker-host", default="", metavar="URL", help="Docker Engine address.")
@click.option(
    "--port", type=click.IntRange(1, 65535), help=f"Port to publish (default: the first free one from {DEFAULT_PORT})."
)
def demo(once: bool, executor: str | None, docker_host: str, port: int | None) -> None:
    """Deploy a good and a bad commit on a temporary node, and clean up afterwards."""
    if not shutil.which("git"):
        hint = "install git (Debian: apt-get install git), and run `make demo` again"
        raise StackdError("demo.failed", "cannot create the demo's repository: git is not installed", hint=hint)
    port = choose_port(port)
    try:
        with _deployed_node(port, executor or (AUTO if docker_host else PROCESS), docker_host) as node:
            story.push_good_commit(node, port)
            story.push_bad_commit(node, port)
            if not once:
                asyncio.run(story.hand_over(node, port))
    except KeyboardInterrupt:
        if once:  # an interrupted check hasn't passed
            raise


def choose_port(wanted: int | None) -> int:
    """Return `wanted`, or else the first free port from the default. Raises StackdError if it can't be used."""
    for port in () if wanted else range(DEFAULT_PORT, DEFAULT_PORT + _PORTS_TO_TRY):
        with suppress(StackdError):
            return _checked(port)
    return _checked(wanted or DEFAULT_PORT)


def _checked(port: int) -> int:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("0.0.0.0", port))
        except OSError as exc:
            taken = exc.errno == errno.EADDRINUSE
            reason = "is already in use on this machine" if taken else f"cannot be used: {exc.strerror}"
            hint = f"choose another port: make demo ARGS='--port {port + 1}'"
            raise StackdError("demo.port.taken", f"port {port} {reason}", hint=hint) from exc
    return port


@contextmanager
def _deployed_node(port: int, executor: str, docker_host: str) -> Iterator[DemoNode]:
    """Yield a node that runs the first commit. If `auto` chose a Docker Engine that can't run it, start again without."""
    engine = ("--docker-host", docker_host) if docker_host else ()
    with temporary_node(port, ("--executor", executor, *engine)) as node:
        try:
            story.deploy_stacks(node, port)
        except RolloutFailed as error:
            identity = load_identity(node.data_dir)
            if executor != AUTO or identity is None or identity.executor != DOCKER:
                raise
            click.echo(f"Docker failed to run the stacks: {error.message}\nRetrying with the process executor.", err=True)
        else:
            yield node
            return
    with _deployed_node(port, PROCESS, docker_host) as node:
        yield node


def main() -> NoReturn:
    interrupt_on_signals()
    silence_grpc_logging()
    run_and_exit(lambda: _run(sys.argv[1:]))


def _run(arguments: Sequence[str]) -> int:
    try:
        with demo.make_context("stackd-demo", list(arguments)) as context:
            demo.invoke(context)
    except BrokenPipeError:
        return 1
    except (click.exceptions.Exit, click.ClickException, StackdError) as error:
        if text := format_error(error, as_json=False):
            click.echo(text, err=True)
        return exit_code(error)
    return 0
