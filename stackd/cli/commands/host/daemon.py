"""`stackd up|daemon|down|version`: start and stop the daemon, and print the version."""

from __future__ import annotations

from pathlib import Path

import click

from stackd import __version__
from stackd.api.transport.paths import default_data_dir, socket_path
from stackd.base.errors import Unavailable
from stackd.base.time import Duration
from stackd.cli.core.confirm import confirm, yes_option
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DURATION, RejectedOption, example, host_option, normalize_host_paths, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.humanize import count
from stackd.util.build_commit import build_commit

_NO_DAEMON = "api.no_daemon"
_DOWN = "Everything is down."

DATA_DIR = click.option(
    "--data-dir",
    type=click.Path(path_type=Path, file_okay=False),
    help="Data directory of the node (default: $STACKD_DATA_DIR, else /var/lib/stackd or ~/.local/share/stackd).",
)
DOCKER_HOST = click.option(
    "--docker-host",
    default="",
    metavar="URL",
    help="Docker Engine address (default: the last one used, else $DOCKER_HOST, else the default socket).",
)
EXECUTOR = click.option(
    "--executor",
    type=click.Choice(("auto", "docker", "process")),
    default="auto",
    show_default=True,
    help="Task executor. auto selects docker if Docker Engine is reachable, else process, and remembers the choice.",
)
_FOREGROUND_HINT = "`up` runs the node in the foreground; use `stackd apply -f FILE` to deploy to a running node"
_LOG_LEVEL = click.option(
    "--log-level",
    type=click.Choice(("debug", "info", "warning", "error")),
    default="warning",
    show_default=True,
    help="Level of the daemon's log on stderr.",
)


@click.command(epilog=example("stackd up ./stacks", "stackd up --git https://git.example.org/ops.git --ref main --path stacks"))
@click.argument("directory", required=False, type=click.Path(path_type=Path, exists=True, file_okay=False))
@click.option(
    "-f",
    "--file",
    hidden=True,
    expose_value=False,
    callback=RejectedOption("use `stackd apply -f FILE` to deploy a single file"),
)
@click.option("-d", "--detach", is_flag=True, hidden=True, expose_value=False, callback=RejectedOption(_FOREGROUND_HINT))
@click.option("--git", metavar="URL", help="Sync from a git repository instead of a directory.")
@click.option(
    "--ref", default="", metavar="REF", help="Git branch, tag, commit, or release tags as in 'tags:v*' (default: HEAD)."
)
@click.option("--path", default="", metavar="PATH", help="Directory inside the repository.")
@click.option("--interval", type=DURATION, default="30s", show_default=True, help="Interval between polls of the repository.")
@click.option(
    "--allow",
    "allowed",
    multiple=True,
    metavar="PATH",
    callback=normalize_host_paths,
    help=(
        "Host path that stacks from this repository may use; `host` allows all host access "
        "(repeatable; default: the cluster setting)."
    ),
)
@DATA_DIR
@EXECUTOR
@DOCKER_HOST
@_LOG_LEVEL
@pass_invocation
@click.pass_context
def up(
    ctx: click.Context,
    invocation: Invocation,
    directory: Path | None,
    git: str | None,
    ref: str,
    path: str,
    interval: Duration,
    allowed: tuple[str, ...],
    data_dir: Path | None,
    executor: str,
    docker_host: str,
    log_level: str,
) -> None:
    """Start a node and sync it with a directory or git repository.

    Runs in the foreground. Ctrl-C stops the daemon and leaves tasks running; `stackd down` removes them. Without DIRECTORY or
    --git, the node keeps syncing from its previous directory or repository.
    """
    if directory and git:
        raise click.UsageError("specify either a directory or --git, not both", ctx)
    if (ref or path or allowed) and not git:
        raise click.UsageError("--ref, --path and --allow require --git", ctx)
    from stackd.api.transport.client import silence_grpc_logging
    from stackd.cli.commands.host.up_output import DaemonProgressPrinter
    from stackd.daemon import UpOptions, run_up

    silence_grpc_logging()
    invocation.note_local_only()
    options = UpOptions(
        data_dir=data_dir or default_data_dir(),
        source_dir=directory,
        git=git,
        ref=ref,
        path=path,
        interval_ns=interval,
        allowed=allowed,
        executor=executor,
        docker_host=docker_host,
        log_level=log_level,
    )
    printer = DaemonProgressPrinter(invocation.connect, interactive=invocation.interactive)
    try:
        ctx.exit(run_up(options, printer))
    finally:
        printer.close()


@click.command(
    epilog=example(
        "stackd daemon",
        "stackd daemon --data-dir /srv/stackd --metrics-addr 127.0.0.1:9323",
        "stackd daemon --advertise-addr 10.1.0.1 --manager-addr 10.1.0.2 --manager-addr 10.1.0.3",
    )
)
@DATA_DIR
@EXECUTOR
@DOCKER_HOST
@click.option(
    "--metrics-addr",
    "metrics_address",
    default="",
    metavar="HOST:PORT",
    help="Address to serve Prometheus metrics on (default: disabled).",
)
@click.option(
    "--docker-addr",
    "docker_address",
    default="",
    metavar="HOST[:PORT]",
    help="Address on which a manager serves the Docker API to clients with a `user add` certificate (default: disabled).",
)
@click.option(
    "--hooks-addr",
    "hooks_address",
    default="",
    metavar="HOST:PORT",
    help="Address on which a manager receives git webhooks, at /hooks/SOURCE (default: disabled).",
)
@click.option(
    "--hooks-cert",
    "hooks_certificate",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="TLS certificate chain (PEM) for webhooks; required unless --hooks-addr is a loopback address.",
)
@click.option(
    "--hooks-key",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="Private key for --hooks-cert, if it is in a separate file.",
)
@click.option(
    "--ui-addr",
    "page_address",
    default="",
    metavar="HOST:PORT",
    help="Address on which a manager serves the dashboard to users invited with `stackd ui invite` (default: disabled).",
)
@click.option(
    "--ui-url",
    "page_url",
    default="",
    metavar="URL",
    help="Public URL of the dashboard, if it differs from --ui-addr (for example, behind a proxy).",
)
@click.option(
    "--listen-addr",
    "listen",
    default="",
    metavar="HOST[:PORT]",
    help="Manager listen address (default: the one from `cluster init`, `cluster join` or the last start).",
)
@click.option(
    "--advertise-addr",
    "advertise",
    default="",
    metavar="HOST[:PORT]",
    help="New address to advertise to other nodes (default: unchanged).",
)
@click.option(
    "--manager-addr",
    "managers",
    multiple=True,
    metavar="HOST[:PORT]",
    help="Address of another manager, if it has changed since this node last connected (repeatable).",
)
@click.option(
    "--wait-for-leader", is_flag=True, help="Don't restart tasks or change published ports while no leader is reachable."
)
@_LOG_LEVEL
@pass_invocation
@click.pass_context
def daemon(
    ctx: click.Context,
    invocation: Invocation,
    data_dir: Path | None,
    executor: str,
    docker_host: str,
    metrics_address: str,
    docker_address: str,
    page_address: str,
    page_url: str,
    hooks_address: str,
    hooks_certificate: Path | None,
    hooks_key: Path | None,
    listen: str,
    advertise: str,
    managers: tuple[str, ...],
    wait_for_leader: bool,
    log_level: str,
) -> None:
    """Run the daemon of a cluster node.

    With an empty data directory, the daemon waits for `stackd cluster init` or `stackd cluster join`; otherwise it resumes its
    previous role. It runs in the foreground, as service managers expect. A signal stops the daemon and leaves tasks running.
    """
    from stackd.cli.commands.host.up_output import DaemonProgressPrinter
    from stackd.daemon import UpOptions, run_up

    options = UpOptions(
        data_dir=data_dir or default_data_dir(),
        executor=executor,
        docker_host=docker_host,
        metrics_address=metrics_address,
        docker_address=docker_address,
        page_address=page_address,
        page_url=page_url,
        hooks_address=hooks_address,
        hooks_certificate=hooks_certificate,
        hooks_key=hooks_key,
        listen=listen,
        advertise=advertise,
        managers=managers,
        log_level=log_level,
        waits=True,
        waits_for_leader=wait_for_leader,
    )
    ctx.exit(run_up(options, DaemonProgressPrinter(invocation.connect, watches=False)))


@click.command(epilog=example("stackd down", "stackd down --yes", "stackd down --keep-tasks"))
@DATA_DIR
@DOCKER_HOST
@click.option("--keep-tasks", is_flag=True, help="Only stop the daemon; keep tasks and state.")
@yes_option
@pass_invocation
@click.pass_context
def down(
    ctx: click.Context, invocation: Invocation, data_dir: Path | None, docker_host: str, keep_tasks: bool, yes: bool
) -> None:
    """Remove all stacks and tasks, and stop the daemon.

    Acts only on a node of this host, and also works if its daemon isn't running. Volumes are kept. Unless --data-dir names the
    node, you are asked to confirm on a terminal, and the command is refused while a remote cluster is selected.
    """
    directory = data_dir or _selected_data_dir(invocation)
    if data_dir is None and not keep_tasks:
        confirm(invocation, f"Remove all stacks and tasks of the node in {directory}?", yes=yes)
    invocation.host = f"unix://{socket_path(directory)}"
    try:
        _stop_daemon(invocation, remove=not keep_tasks)
    except Unavailable as error:
        if error.code != _NO_DAEMON or keep_tasks:
            raise
        if not directory.exists():
            click.echo(f"No node found: {directory} does not exist.")
            return
        from stackd.cli.commands.host.up_output import DaemonProgressPrinter
        from stackd.daemon import UpOptions, run_down

        options = UpOptions(data_dir=directory, docker_host=docker_host)
        code = run_down(options, DaemonProgressPrinter(invocation.connect))
        if code == 0:
            click.echo(_DOWN)
        ctx.exit(code)


def _selected_data_dir(invocation: Invocation) -> Path:
    """Return the data directory of the daemon that other commands talk to.

    Raises click.UsageError if that daemon is remote, or if its socket isn't in a data directory, as with a forwarded socket.
    """
    default, host = default_data_dir(invocation.environment), invocation.environment.get("STACKD_HOST")
    if invocation.is_local:
        if not host:
            return default
        named = Path(host.removeprefix("unix://"))
        for socket in (named, named.resolve()):
            if socket == socket_path(socket.parent):
                return socket.parent.absolute()
    raise click.UsageError(
        f"`down` only works on a node of this host, but {invocation.destination.origin} selects another daemon: "
        f"name the local node with --data-dir {default}"
    )


def _stop_daemon(invocation: Invocation, *, remove: bool) -> None:
    from stackd.api.control.service import (
        DOWN,  # lazy import: the API types would take a fifth of the run time of `stackd version`
        DownRequest,
    )

    with invocation.daemon() as daemon:
        for progress in daemon.stream(DOWN, DownRequest(remove=remove)):
            if progress.done:
                click.echo(_DOWN if remove else "The daemon has stopped.")
            else:
                why = f": {progress.message}" if progress.message else ""
                click.echo(f"{count(progress.remaining, 'task')} left{why}", err=True)


@click.command(epilog=example("stackd version", "stackd version --daemon -o json"))
@click.option("--daemon", "ask_daemon", is_flag=True, help="Also show the daemon's version.")
@output_option("table", "json")
@host_option
@pass_invocation
def version(invocation: Invocation, ask_daemon: bool) -> None:
    """Show the stackd version.

    Also shows the commit that it was built from, if that is known, and the versions of Python and OpenSSL that it runs on. A
    commit that ends in -dirty had uncommitted changes.
    """
    from stackd.util.runtime_versions import OPENSSL, PYTHON  # the other commands here needn't load OpenSSL

    fields: dict[str, object] = {"version": __version__, "commit": build_commit(), "python": PYTHON, "openssl": OPENSSL}
    if ask_daemon:
        from stackd.api.control.service import VERSION
        from stackd.api.rpc.method import Empty

        with invocation.daemon() as daemon:
            response = daemon.call(VERSION, Empty())
        fields["daemon"] = {
            "version": response.version,
            "commit": response.commit,
            "data_dir": response.data_dir,
            "pid": response.pid,
            "python": response.python,
            "openssl": response.openssl,
        }
    if invocation.as_json:
        click.echo(document("Version", fields))
        return
    commit = f" (commit {build_commit()})" if build_commit() else ""
    click.echo(f"stackd {__version__}{commit}{_runs_on(PYTHON, OPENSSL)}")
    if ask_daemon:
        commit = f"commit {response.commit}, " if response.commit else ""
        runs_on = _runs_on(response.python, response.openssl)
        click.echo(f"daemon {response.version} ({commit}pid {response.pid}, data in {response.data_dir}){runs_on}")


def _runs_on(python: str, openssl: str) -> str:
    if not python:  # a daemon of 2.0 doesn't say
        return ""
    return f" on Python {python} with OpenSSL {openssl}"
