"""`make demo`: a node of its own, the hello stack on it, and nothing left behind.

It runs the same `stackd up` and `stackd down` that a person types, on a temporary data directory and a copy of the
example. The URL is shown as soon as it answers. With `--once` it then ends: exit code 0, or the reason.
"""

from __future__ import annotations

import errno
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from http.client import HTTPException
from importlib.resources import files
from pathlib import Path
from typing import NoReturn

import click

from stackd.api.transport.paths import socket_path
from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Duration
from stackd.cli.core.background import in_background
from stackd.cli.core.errors import RolloutFailed, RolloutTimedOut, describe, exit_code
from stackd.cli.core.exit import end_after
from stackd.cli.core.invocation import Invocation
from stackd.cli.core.options import example
from stackd.cli.wait.progress import NoLines, wait_for
from stackd.cli.wait.verdict import Expectation
from stackd.daemon.executors import AUTO, DOCKER, PROCESS
from stackd.daemon.state.identity import load_identity

EXAMPLE = files("stackd.cli") / "hello.yaml"
"""As in `examples/stacks/hello`: a copy that is inside of the wheel; a test keeps the two equal."""
SERVICE = "hello_web"
EXAMPLE_PORT = 8080

START_SECONDS = 30.0
"""A daemon that doesn't answer after this time won't."""

CONVERGE = Duration(300 * SECOND)
"""Leaves time to pull the image over a slow line."""

ANSWER_SECONDS = 20.0
"""From convergence to the first answer: Python has to start and listen."""

REQUEST_SECONDS = 1.0
"""For a request that gets lost while the port is being opened; the next one gets through."""

STOP_SECONDS = 60.0

_INTERRUPTIONS = (signal.SIGINT, signal.SIGTERM)

_LOOK_AGAIN_SECONDS = 0.05

_DIRECTLY = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""A proxy that the environment names is for other machines."""


@click.command(epilog=example("python -m stackd.cli.demo", "python -m stackd.cli.demo --once --executor process"))
@click.option("--once", is_flag=True, help="Make one request, take everything down and end.")
@click.option("--executor", type=click.Choice((AUTO, DOCKER, PROCESS)), default=AUTO, show_default=True)
@click.option("--docker-host", default="", metavar="URL", help="The engine's address.")
@click.option("--port", type=click.IntRange(1, 65535), default=EXAMPLE_PORT, show_default=True, help="Port to publish.")
def demo(once: bool, executor: str, docker_host: str, port: int) -> None:
    """Run the hello stack on a node of its own and take everything down afterwards."""
    _check_port(port)
    with _workplace(port) as (source, place):
        try:
            _run_node(source, place / executor, executor, docker_host, port, once=once)
        except RolloutFailed:
            if executor != AUTO or not _ran_containers(place / executor):
                raise
            click.echo("\nDocker can't run it, as it says above. Once more, with processes of this machine.\n", err=True)
            _run_node(source, place / PROCESS, PROCESS, docker_host, port, once=once)


def _run_node(source: Path, data_dir: Path, executor: str, docker_host: str, port: int, *, once: bool) -> None:
    """Run a node until it has shown what it can; without `once`, until somebody ends it."""
    engine = ("--executor", executor, *(("--docker-host", docker_host) if docker_host else ()))
    with _node(source, data_dir, engine) as node:
        _show(data_dir, node, f"http://127.0.0.1:{port}/")
        if not once:
            click.echo(f"Edit {source / 'stack.yaml'} and watch it roll. Ctrl-C takes everything down.")
            while node.poll() is None:  # without `wait`: a Ctrl-C that came just before it wouldn't end it
                time.sleep(_LOOK_AGAIN_SECONDS)
            raise StackdError("demo.node.ended", "the node has ended by itself")


def _ran_containers(data_dir: Path) -> bool:
    identity = load_identity(data_dir)
    return identity is not None and identity.executor == DOCKER


def _check_port(port: int) -> None:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("0.0.0.0", port))
        except OSError as exc:
            taken = exc.errno == errno.EADDRINUSE
            reason = "is already in use on this machine" if taken else f"can't be used: {exc.strerror}"
            hint = f"choose another one: make demo ARGS='--port {port + 1}'"
            raise StackdError("demo.port.taken", f"port {port} {reason}", hint=hint) from exc


@contextmanager
def _workplace(port: int) -> Iterator[tuple[Path, Path]]:
    """A copy of the example, publishing `port`, and a place for data directories; both are gone afterwards."""
    place = Path(tempfile.mkdtemp(prefix="stackd-demo-"))
    try:
        source = place / "hello"
        source.mkdir()
        text = EXAMPLE.read_text(encoding="utf-8").replace(str(EXAMPLE_PORT), str(port))
        (source / "stack.yaml").write_text(text, encoding="utf-8")
        yield source, place
    finally:
        shutil.rmtree(place, ignore_errors=True)


@contextmanager
def _node(source: Path, data_dir: Path, engine: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    """A running node; afterwards it has ended and all of its tasks are removed.

    It has a session of its own, so that Ctrl-C reaches only the demo, which then takes everything down in order."""
    command = _stackd("up", str(source), "--data-dir", str(data_dir), *engine)
    node = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        yield node
    finally:
        with _without_interruptions():
            _take_down(node, data_dir, engine)


def _stackd(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "stackd.cli", *arguments]


@contextmanager
def _without_interruptions() -> Iterator[None]:
    """An impatient second Ctrl-C must not leave half of it standing."""
    before = {number: signal.signal(number, signal.SIG_IGN) for number in _INTERRUPTIONS}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _take_down(node: subprocess.Popen[bytes], data_dir: Path, engine: Sequence[str]) -> None:
    """End the node in order; one that doesn't answer is ended first, and its tasks are then removed without it."""
    click.echo("\nTaking everything down.")
    try:
        if node.poll() is None and not socket_path(data_dir).exists():
            node.terminate()
            node.wait(STOP_SECONDS)
        _down(data_dir, engine)
        node.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        node.kill()
        node.wait()
        _down(data_dir, engine)


def _down(data_dir: Path, engine: Sequence[str]) -> None:
    if data_dir.exists():
        docker_host = engine[2:]
        subprocess.run(_stackd("down", "--data-dir", str(data_dir), *docker_host), timeout=STOP_SECONDS, check=False)


def _show(data_dir: Path, node: subprocess.Popen[bytes], url: str) -> None:
    """Say what the service answers as soon as it does, and return when it has converged; the node itself shows the progress.
    Raises StackdError as soon as neither will come."""
    _wait_for_daemon(data_dir, node)
    with Invocation(host=f"unix://{socket_path(data_dir)}").daemon() as daemon:
        converged = in_background(lambda: wait_for(daemon, NoLines(), Expectation(services=(SERVICE,)), CONVERGE))
        try:
            answer = _first_answer(url, converged)
            click.echo(f"\n{url} answers: {answer}\n")
            converged.result()
        except (RolloutFailed, RolloutTimedOut) as error:
            error.hint = f"`{Path(sys.executable).with_name('stackd')} doctor` shows what this machine lacks"
            raise
    click.echo("Converged: everything is as the stack file says.")


def _wait_for_daemon(data_dir: Path, node: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + START_SECONDS
    while not socket_path(data_dir).exists():
        if node.poll() is not None:
            raise StackdError("demo.node.ended", f"the node has ended with exit code {node.returncode}")
        if time.monotonic() > deadline:
            raise StackdError("demo.timeout", f"the node does not answer after {START_SECONDS:g} s")
        time.sleep(_LOOK_AGAIN_SECONDS)


def _first_answer(url: str, converged: Future[None]) -> str:
    """The first line that the service answers with. Raises StackdError if it doesn't converge, or doesn't answer even so."""
    deadline = float("inf")
    while True:
        try:
            with _DIRECTLY.open(url, timeout=REQUEST_SECONDS) as answer:
                line: bytes = answer.readline()
                return line.decode().strip()
        except (OSError, HTTPException) as error:
            reason = error.reason if isinstance(error, urllib.error.URLError) else error
        if deadline == float("inf") and converged.done():
            converged.result()
            deadline = time.monotonic() + ANSWER_SECONDS
        if time.monotonic() > deadline:
            raise StackdError("demo.timeout", f"{url} does not answer after {ANSWER_SECONDS:g} s ({reason})")
        time.sleep(_LOOK_AGAIN_SECONDS)


def main() -> NoReturn:
    """Entry point of `python -m stackd.cli.demo`. Also ends in order when it is terminated, or runs in the background."""
    for number in _INTERRUPTIONS:
        signal.signal(number, signal.default_int_handler)
    end_after(lambda: _run(sys.argv[1:]))


def _run(arguments: Sequence[str]) -> int:
    """The demo's exit code: being interrupted is how it is meant to end."""
    try:
        with demo.make_context("stackd-demo", list(arguments)) as context:
            demo.invoke(context)
    except (click.exceptions.Exit, click.Abort, click.ClickException, StackdError, KeyboardInterrupt) as error:
        if text := describe(error, as_json=False):
            click.echo(text, err=True)
        return 0 if isinstance(error, KeyboardInterrupt) else exit_code(error)
    return 0


if __name__ == "__main__":
    main()
