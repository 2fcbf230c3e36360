"""`make demo`: runs the hello stack on a temporary node, and cleans up afterwards.

The demo runs the real `stackd up` and `stackd down` commands, with a temporary data directory and a copy of the example. It
prints the URL as soon as the service responds. With `--once`, it then exits with 0, or reports the failure.
"""

from __future__ import annotations

import errno
import math
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from http.client import HTTPException
from importlib.resources import files
from pathlib import Path
from typing import NoReturn

import click

from stackd.api.control.service import TASKS, ListRequest
from stackd.api.transport.paths import socket_path
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.core.errors import RolloutFailed, RolloutTimedOut, exit_code, format_error
from stackd.cli.core.exit import run_and_exit
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.core.options import example
from stackd.cli.wait.poll import poll_until
from stackd.cli.wait.progress import NullProgress
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.verdict import RolloutExpectation
from stackd.daemon.executors import AUTO, DOCKER, PROCESS
from stackd.daemon.state.identity import load_identity
from stackd.util.threads import run_detached

EXAMPLE = files("stackd.cli") / "hello.yaml"
"""The hello-world stack file that the demo deploys: a copy of the one in `examples/stacks/hello` that ships in the wheel. A
test keeps the two equal.
"""
SERVICE = "hello_web"
EXAMPLE_PORT = 8080

START_SECONDS = 30.0
"""Maximum time to wait for the demo's daemon to start."""

CONVERGE_TIMEOUT = Duration(300 * SECOND)
"""Maximum time to wait for the demo's service to be up and running, including an image pull over a slow connection."""

RESPONSE_SECONDS = 20.0
"""Maximum time from the demo service's convergence to its first HTTP response, while its Python web server starts and binds its
port.
"""

REQUEST_SECONDS = 1.0
"""Timeout of one HTTP request to the demo's web service. A request can be lost while the service's port is being published; the
next one succeeds.
"""

STOP_SECONDS = 60.0

_INTERRUPTIONS = (signal.SIGINT, signal.SIGTERM)

_POLL_INTERVAL_SECONDS = 0.05

_NO_PROXY_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""URL opener that ignores proxy environment variables, because the demo connects to localhost."""


@click.command(epilog=example("python -m stackd.cli.demo", "python -m stackd.cli.demo --once --executor process"))
@click.option("--once", is_flag=True, help="Send one request, then clean up and exit.")
@click.option("--executor", type=click.Choice((AUTO, DOCKER, PROCESS)), default=AUTO, show_default=True)
@click.option("--docker-host", default="", metavar="URL", help="Docker Engine address.")
@click.option("--port", type=click.IntRange(1, 65535), default=EXAMPLE_PORT, show_default=True, help="Port to publish.")
def demo(once: bool, executor: str, docker_host: str, port: int) -> None:
    """Run the hello stack on a temporary node, and clean up afterwards."""
    _check_port(port)
    with _temporary_workspace(port) as (source, workspace):
        try:
            _run_node(source, workspace / executor, executor, docker_host, port, once=once)
        except RolloutFailed:
            if executor != AUTO or not _ran_containers(workspace / executor):
                raise
            click.echo("\nDocker failed to run the stack (see above). Retrying with the process executor.\n", err=True)
            _run_node(source, workspace / PROCESS, PROCESS, docker_host, port, once=once)


def _run_node(source: Path, data_dir: Path, executor: str, docker_host: str, port: int, *, once: bool) -> None:
    """Run a temporary stackd daemon with the demo's hello-world stack, until its web service responds or, without `once`, until
    interrupted.
    """
    engine = ("--executor", executor, *(("--docker-host", docker_host) if docker_host else ()))
    with _running_node(source, data_dir, engine) as node:
        _report_response(data_dir, node, f"http://127.0.0.1:{port}/")
        if not once:
            click.echo(f"Edit {source / 'stack.yaml'} to see a rolling update. Press Ctrl-C to stop and clean up.")
            # Poll, because `wait` would miss a Ctrl-C that arrives just before it.
            poll_until(lambda: node.poll() is not None, math.inf, _POLL_INTERVAL_SECONDS)
            raise StackdError("demo.node.ended", "the node exited unexpectedly")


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
            reason = "is already in use on this machine" if taken else f"cannot be used: {exc.strerror}"
            hint = f"choose another port: make demo ARGS='--port {port + 1}'"
            raise StackdError("demo.port.taken", f"port {port} {reason}", hint=hint) from exc


@contextmanager
def _temporary_workspace(port: int) -> Iterator[tuple[Path, Path]]:
    """Yield a directory with the demo's stack file, edited to publish `port`, and a temporary directory for the demo daemon's
    state. Both are removed afterwards.
    """
    workspace = Path(tempfile.mkdtemp(prefix="stackd-demo-"))
    try:
        source = workspace / "hello"
        source.mkdir()
        text = EXAMPLE.read_text(encoding="utf-8").replace(str(EXAMPLE_PORT), str(port))
        (source / "stack.yaml").write_text(text, encoding="utf-8")
        yield source, workspace
    finally:
        shutil.rmtree(workspace, ignore_errors=True)


@contextmanager
def _running_node(source: Path, data_dir: Path, engine: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Start a node and yield its process. Afterwards, stop it and remove all its tasks.

    The node runs in its own session, so that Ctrl-C reaches only the demo, which then shuts it down cleanly.
    """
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
    """Ignore SIGINT and SIGTERM inside the block, so that a second Ctrl-C doesn't interrupt the cleanup."""
    before = {number: signal.signal(number, signal.SIG_IGN) for number in _INTERRUPTIONS}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _take_down(node: subprocess.Popen[bytes], data_dir: Path, engine: Sequence[str]) -> None:
    """Shut down the demo's node with `stackd down`. If the daemon doesn't respond, kill it first and then remove its tasks."""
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


def _report_response(data_dir: Path, node: subprocess.Popen[bytes], url: str) -> None:
    """Print the first HTTP response from the demo's web service at `url`, and return once the service has converged. Rollout
    progress isn't printed here, because the `stackd up` process `node` prints it.

    Raises StackdError if the service fails to respond or to converge.
    """
    _wait_for_daemon(data_dir, node)
    with Invocation(host=f"unix://{socket_path(data_dir)}").daemon() as daemon:
        converged = run_detached(
            lambda: wait_for(daemon, NullProgress(), RolloutExpectation(services=(SERVICE,)), CONVERGE_TIMEOUT), "converge"
        )
        try:
            first_line = _wait_for_response(daemon, url, converged)
            click.echo(f"\n{url} responds: {first_line}\n")
            converged.result()
        except (RolloutFailed, RolloutTimedOut) as error:
            error.hint = f"run `{Path(sys.executable).with_name('stackd')} doctor` to check this host"
            raise
    click.echo("Converged: the cluster matches the stack file.")


def _wait_for_daemon(data_dir: Path, node: subprocess.Popen[bytes]) -> None:
    def has_started() -> bool:
        if socket_path(data_dir).exists():
            return True
        if node.poll() is not None:
            raise StackdError("demo.node.ended", f"the node exited with code {node.returncode}")
        return False

    if not poll_until(has_started, START_SECONDS, _POLL_INTERVAL_SECONDS):
        raise StackdError("demo.timeout", f"the node did not start within {START_SECONDS:g} s")


def _check_pulls(daemon: Daemon) -> None:
    """Raise RolloutFailed if a task can't be prepared. Its node would retry a pull for minutes, too long for a demo."""
    with suppress(Unavailable):  # the daemon is still starting
        for task in daemon.call(TASKS, ListRequest()).items:
            if task.state == "preparing" and task.error:
                raise RolloutFailed("rollout.failed", f"cannot start {task.name}: {task.error}")


def _wait_for_response(daemon: Daemon, url: str, converged: Future[None]) -> str:
    """Poll the demo's web service at `url` until it responds, and return the first line of the body. `converged` completes when
    the service's rollout ends. Raises StackdError if the rollout fails or the service doesn't respond.
    """
    line: bytes | None = None
    reason: object = None

    def responds() -> bool:
        nonlocal line, reason
        try:
            with _NO_PROXY_OPENER.open(url, timeout=REQUEST_SECONDS) as response:
                line = response.readline()
        except (OSError, HTTPException) as error:
            reason = error.reason if isinstance(error, urllib.error.URLError) else error
            _check_pulls(daemon)
        return line is not None

    poll_until(lambda: responds() or converged.done(), math.inf, _POLL_INTERVAL_SECONDS)
    if line is None:
        converged.result()
        poll_until(responds, RESPONSE_SECONDS, _POLL_INTERVAL_SECONDS)
    if line is None:
        raise StackdError("demo.timeout", f"{url} did not respond within {RESPONSE_SECONDS:g} s ({reason})")
    return line.decode().strip()


def main() -> NoReturn:
    """Run `python -m stackd.cli.demo`. The demo also cleans up on SIGTERM, and on SIGINT when it runs as a background job."""
    for number in _INTERRUPTIONS:
        signal.signal(number, signal.default_int_handler)
    run_and_exit(lambda: _run(sys.argv[1:]))


def _run(arguments: Sequence[str]) -> int:
    """Run the demo and return its exit code. Ctrl-C is the normal way to stop it, and gives 0."""
    try:
        with demo.make_context("stackd-demo", list(arguments)) as context:
            demo.invoke(context)
    except (click.exceptions.Exit, click.Abort, click.ClickException, StackdError, KeyboardInterrupt) as error:
        if text := format_error(error, as_json=False):
            click.echo(text, err=True)
        return 0 if isinstance(error, KeyboardInterrupt) else exit_code(error)
    return 0


if __name__ == "__main__":
    main()
