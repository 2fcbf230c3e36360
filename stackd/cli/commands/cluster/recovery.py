"""`stackd cluster backup|restore|force-new` and `ca recover`: disaster recovery for the cluster state."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import click

from stackd.api.cluster import BACKUP
from stackd.api.rpc.method import Empty
from stackd.api.transport.paths import default_data_dir
from stackd.api.views import rfc3339
from stackd.base.errors import Refused, StackdError
from stackd.base.formatting import format_binary_size
from stackd.cli.commands.cluster.unlock import read_unlock_key
from stackd.cli.commands.host.daemon import DATA_DIR, DOCKER_HOST, EXECUTOR
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import address_options, example
from stackd.cli.render.humanize import count
from stackd.cli.render.results import report, result_option

_LOCKED = "security.key.locked"
_EXTENDED = """\
Extended the expired root certificate by 30 days. Once the managers run:
  1. Copy {}/tls/roots.pem over the same file on each worker, and restart its daemon.
  2. Run `stackd cluster ca rotate`.
  3. Issue the users' contexts and tokens again."""
_FILE = click.argument("file", type=click.Path(path_type=Path, dir_okay=False))


@click.command(
    epilog=example("stackd cluster backup /backup/shop.backup", "stackd cluster backup --data-dir /var/lib/stackd shop.backup")
)
@_FILE
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="Back up from the data directory of a stopped manager instead of the running cluster.",
)
@result_option
@address_options
@pass_invocation
def backup(invocation: Invocation, file: Path, data_dir: Path | None) -> None:
    """Back up the cluster state to FILE.

    The cluster keeps running. The backup contains stacks, services, secrets, certificates and users, but no volume data. Unless
    autolock is on, it also gives access to the cluster's key, so store it securely.
    """
    if data_dir is not None:
        from stackd.daemon.recovery import back_up

        _with_unlock_key(invocation, lambda key: back_up(data_dir, file, key))
    else:
        from stackd.raft.backup import store_backup

        with invocation.daemon() as daemon:
            store_backup(file, (piece.data for piece in daemon.stream(BACKUP, Empty())))
    report(str(file), f"{file} ({format_binary_size(file.stat().st_size)})")


@click.command(
    epilog=example(
        "stackd cluster restore /backup/shop.backup",
        "stackd cluster restore --data-dir /srv/stackd --advertise-addr 10.0.0.1 /backup/shop.backup",
    )
)
@_FILE
@DATA_DIR
@EXECUTOR
@DOCKER_HOST
@click.option("--listen-addr", default="", metavar="HOST[:PORT]", help="Manager listen address, as in `cluster init`.")
@click.option(
    "--advertise-addr",
    default="",
    metavar="HOST[:PORT]",
    help="Advertised address, as in `cluster init`; preferably that of a former manager.",
)
@result_option
@pass_invocation
def restore(
    invocation: Invocation,
    file: Path,
    data_dir: Path | None,
    executor: str,
    docker_host: str,
    listen_addr: str,
    advertise_addr: str,
) -> None:
    """Restore a manager from a backup.

    Initializes an empty data directory as the only manager of the cluster in FILE. Then start `stackd daemon` on it and join
    other managers. Existing workers reconnect automatically if a manager has an address that they know. Never restore while the
    original cluster is running: that would create two clusters.
    """
    from stackd.daemon import UpOptions
    from stackd.daemon.recovery import restore_node

    invocation.note_local_only()
    directory = data_dir or default_data_dir(invocation.environment)
    options = UpOptions(data_dir=directory, executor=executor, docker_host=docker_host)
    restored = _with_unlock_key(
        invocation,
        lambda key: restore_node(file, options, listen=listen_addr, advertise=advertise_addr, unlock_key=key),
    )
    contents = f"{count(restored.stacks, 'stack')}, {count(restored.nodes, 'node')}"
    report(
        restored.identity.node_id,
        f"Restored the cluster state of {rfc3339(restored.as_of)} "
        f"with node {restored.identity.node_id} as its manager: {contents}.",
    )
    click.echo(
        f"Start it with `stackd daemon --data-dir {directory}`; `stackd status` then lists what is left to do.",
        err=invocation.as_json,
    )
    if restored.has_extended_root:
        click.echo(_EXTENDED.format(directory), err=invocation.as_json)


@click.command(epilog=example("stackd cluster ca recover", "stackd cluster ca recover --data-dir /srv/stackd"))
@DATA_DIR
@result_option
@pass_invocation
def recover(invocation: Invocation, data_dir: Path | None) -> None:
    """Recover from an expired root certificate.

    Run it on each manager while its daemon is stopped. The root stays valid for 30 more days, in which you rotate it. Expired
    and revoked certificates stay invalid.
    """
    from stackd.daemon.recovery import recover_root

    invocation.note_local_only()
    directory = data_dir or default_data_dir(invocation.environment)
    identity = _with_unlock_key(invocation, lambda key: recover_root(directory, key))
    report(identity.node_id, f"Recovered node {identity.node_id}. Start its daemon, and repeat this on each other manager.")
    click.echo(_EXTENDED.format(directory), err=invocation.as_json)


@click.command("force-new", epilog=example("stackd cluster force-new", "stackd cluster force-new --data-dir /srv/stackd --yes"))
@DATA_DIR
@click.option("--yes", is_flag=True, help="Don't ask.")
@result_option
@pass_invocation
def force_new(invocation: Invocation, data_dir: Path | None, yes: bool) -> None:
    """Recover from a lost quorum with a single manager.

    Makes the manager on this host the only manager, keeping everything in its Raft log. Its daemon and all other managers must
    be stopped. Former managers are rejected afterwards, and must leave and rejoin the cluster.
    """
    from stackd.daemon import recovery

    directory = data_dir or default_data_dir(invocation.environment)
    if data_dir is None and not invocation.is_local:
        raise click.UsageError(
            f"`force-new` only works on a manager of this host, but {invocation.destination.origin} selects a remote cluster: "
            f"name the local node with --data-dir {directory}"
        )
    _confirm(invocation, f"Make the manager in {directory} the only manager, and permanently exclude the others?", yes=yes)
    identity = _with_unlock_key(invocation, lambda key: recovery.force_new(directory, key))
    report(identity.node_id, f"Node {identity.node_id} is now the only manager of its cluster.")
    click.echo(
        f"Start it with `stackd daemon --data-dir {directory}`; then remove or demote the managers that are gone.",
        err=invocation.as_json,
    )


def _confirm(invocation: Invocation, question: str, *, yes: bool) -> None:
    """Ask for confirmation unless `yes` is set. Raises click.Abort if declined, or Refused("cli.confirm") if not
    interactive.
    """
    if yes:
        return
    if not invocation.interactive:
        raise Refused("cli.confirm", question, hint="use --yes to skip the confirmation")
    click.confirm(question, abort=True, err=True)


def _with_unlock_key[T](invocation: Invocation, work: Callable[[str], T]) -> T:
    """Call `work` with an empty unlock key. If it fails because autolock has encrypted the manager's state, prompt for the key
    or read it from stdin, and call `work` again with it.
    """
    try:
        return work("")
    except StackdError as error:
        if error.code != _LOCKED:
            raise
        return work(read_unlock_key(invocation))
