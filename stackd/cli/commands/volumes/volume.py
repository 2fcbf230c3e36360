"""`stackd volume`: where the data of services is, its backups, and getting it back."""

from __future__ import annotations

from functools import partial

import click

from stackd.api.control.backups import (
    BACK_UP_VOLUME,
    MOVE_VOLUME,
    RESTORE_VOLUME,
    SNAPSHOTS,
    BackupRequest,
    MoveRequest,
    RestoreRequest,
    SnapshotsRequest,
)
from stackd.api.control.service import (
    RELEASE_VOLUME,
    REMOVE_VOLUME,
    SERVICES,
    VOLUMES,
    ListRequest,
    ReleaseVolumeRequest,
    RemoveVolumeRequest,
)
from stackd.api.rpc.method import Empty
from stackd.api.views import BackupView
from stackd.base.errors import NotFound
from stackd.base.sizes import binary_size, clock_time
from stackd.base.time import Duration
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, wait_options
from stackd.cli.render.formats import document, list_document, table
from stackd.cli.render.humanize import ago
from stackd.cli.render.lists import print_list
from stackd.cli.render.objects import volume_page, volume_table
from stackd.cli.wait.poll import Sight, settle


@click.group(cls=Group, epilog=example("stackd volume ls", "stackd volume backup shop_data --to nas"))
def volume() -> None:
    """Show volumes, back them up, restore them, and say which copy counts.

    A named volume lies on the disk of one node, and the tasks that use it run there. They wait for a node that is away."""


@volume.command(epilog=example("stackd volume ls", "stackd volume ls -o json"))
@output_option("table", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List the copies of volumes that services have written to, by node."""
    with invocation.daemon() as daemon:
        found = daemon.call(VOLUMES, Empty()).items
    names = dict.fromkeys(one.name for one in found)
    print_list(invocation, "VolumeList", found, lambda wide: volume_table(found, invocation.now()), names)


@volume.command(epilog=example("stackd volume inspect shop_data", "stackd volume inspect shop_data -o json"))
@click.argument("name")
@output_option("table", "json")
@host_option
@pass_invocation
def inspect(invocation: Invocation, name: str) -> None:
    """Show the copies of one volume: on which nodes, with whose data."""
    with invocation.daemon() as daemon:
        found = [one for one in daemon.call(VOLUMES, Empty()).items if one.name == name]
    if not found:
        raise NotFound("volume.unknown", f'no volume named "{name}"', hint="`stackd volume ls` lists them")
    if invocation.as_json:
        click.echo(list_document("VolumeList", found))
    else:
        click.echo("\n\n".join(volume_page(one, invocation.now()) for one in found))


@volume.command(epilog=example("stackd volume release shop_data", "stackd volume release shop_data --to west"))
@click.argument("name")
@click.option("--to", default="", metavar="NODE", help="What lies on this node is the data from now on.")
@host_option
@pass_invocation
def release(invocation: Invocation, name: str, to: str) -> None:
    """Let a service start without its data, or with another copy.

    For when the node that has it doesn't come back. The copy there is kept, but nothing mounts it any more."""
    with invocation.daemon() as daemon:
        daemon.call(RELEASE_VOLUME, ReleaseVolumeRequest(name=name, to=to))
    click.echo(name)


@volume.command(epilog=example("stackd volume rm shop_data --node east"))
@click.argument("name")
@click.option("--node", default="", metavar="NODE", help="The node whose copy is deleted; needed if there are several.")
@host_option
@pass_invocation
def rm(invocation: Invocation, name: str, node: str) -> None:
    """Delete a copy that no service needs any more, with all that is in it."""
    with invocation.daemon() as daemon:
        daemon.call(REMOVE_VOLUME, RemoveVolumeRequest(name=name, node=node))
    click.echo(name)


@volume.command(
    epilog=example(
        "stackd volume backup shop_data --to nas",
        "stackd volume backup shop_data --before 'pg_dump -U app -Fc -f /var/lib/postgresql/data/app.dump app'",
        "stackd volume backup cache_data --stop",
    )
)
@click.argument("name")
@click.option(
    "--to", default="", metavar="TARGET", help="Where to keep it (default: where the last one is, or the only target)."
)
@click.option("--node", default="", metavar="NODE", help="The node whose copy is backed up; needed if there are several.")
@click.option("--before", default="", metavar="COMMAND", help="Run this in the task first, and hold nobody.")
@click.option("--stop", is_flag=True, help="Stop what uses it instead of pausing it, for programs that keep much in memory.")
@output_option("table", "json")
@host_option
@pass_invocation
def backup(invocation: Invocation, name: str, to: str, node: str, before: str, stop: bool) -> None:
    """Back up a volume while its service runs.

    First all is read while the service works, then what has changed meanwhile: for these seconds the service is paused. A
    volume that has not changed since its last backup holds nobody."""
    if before and stop:
        raise click.UsageError("--before holds nobody, so there is nothing to stop")
    request = BackupRequest(volume=name, to=to, node=node, before=before, stops=stop)
    with invocation.daemon() as daemon:
        made = None
        for news in daemon.stream(BACK_UP_VOLUME, request):
            _say(invocation, news.step)
            made = news.backup or made
    assert made is not None
    click.echo(document("Backup", made) if invocation.as_json else _in_words(made))


def _in_words(made: BackupView) -> str:
    new = f"{binary_size(made.added_bytes)} new" if made.added_bytes else "nothing new"
    held = f"held for {clock_time(made.held_seconds)}" if made.held_seconds else "nobody was held"
    return (
        f"{made.volume}: snapshot {made.snapshot} in {made.target} ({binary_size(made.size_bytes) or 'empty'}, {new}, {held})"
    )


def _wait(invocation: Invocation, daemon: Daemon, name: str, timeout: Duration) -> None:
    """Until the services run that use the volume."""
    settle(
        invocation, partial(_services_of, daemon, name), timeout, "the data is there; `stackd service ls` shows its services"
    )


def _services_of(daemon: Daemon, name: str) -> Sight:
    """Whether all services that use the volume run."""
    users = {user for one in daemon.call(VOLUMES, Empty()).items if one.name == name for user in one.used_by}
    names = tuple(sorted({user.rpartition(".")[0] or user for user in users}))
    services = daemon.call(SERVICES, ListRequest(names=names)).items if names else ()
    return Sight(
        {one.name: f"{one.name}: {one.message or 'converged'}" for one in services}, all(one.converged for one in services)
    )


def _say(invocation: Invocation, step: str) -> None:
    if step and invocation.live:
        click.echo(step, err=True)


@volume.command(epilog=example("stackd volume snapshots shop_data", "stackd volume snapshots shop_data --from nas -o json"))
@click.argument("name")
@click.option("--from", "source", default="", metavar="TARGET", help="Where to look (default: where the last backup is).")
@click.option("--node", default="", metavar="NODE", help="The node whose copy was backed up, of a global service.")
@output_option("table", "json", "name")
@host_option
@pass_invocation
def snapshots(invocation: Invocation, name: str, source: str, node: str) -> None:
    """List the backups of a volume, the latest first."""
    with invocation.daemon() as daemon:
        found = daemon.call(SNAPSHOTS, SnapshotsRequest(volume=name, source=source, node=node)).items
    rows = [(one.id, ago(one.at, invocation.now()), one.node, one.target) for one in found]
    headers = ("SNAPSHOT", "MADE", "NODE", "TARGET")
    print_list(invocation, "SnapshotList", found, lambda wide: table(headers, rows), (one.id for one in found))


@volume.command(
    epilog=example(
        "stackd volume restore shop_data",
        "stackd volume restore shop_data --to west",
        "stackd volume restore shop_data --snapshot 5f3a2b1c --as look_data",
    )
)
@click.argument("name")
@click.option("--snapshot", default="", metavar="ID", help="What to restore (default: the latest).")
@click.option("--from", "source", default="", metavar="TARGET", help="Where it is (default: where the last backup is).")
@click.option("--to", default="", metavar="NODE", help="The node to restore into (default: the one that has the volume).")
@click.option("--as", "new_name", default="", metavar="VOLUME", help="Lay it out as a new volume, and change nothing else.")
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def restore(
    invocation: Invocation,
    name: str,
    snapshot: str,
    source: str,
    to: str,
    new_name: str,
    detach: bool,
    timeout: Duration,
) -> None:
    """Have a volume hold what it held at a backup.

    The service stops for a moment, once all is there. What was in the volume before is kept as a volume of its own. With --to
    the service runs on that node from now on."""
    request = RestoreRequest(volume=name, source=source, snapshot=snapshot, to=to, name=new_name)
    with invocation.daemon() as daemon:
        restored = None
        for news in daemon.stream(RESTORE_VOLUME, request):
            _say(invocation, news.step)
            restored = news.restored or restored
        assert restored is not None
        if not (new_name or detach):
            _wait(invocation, daemon, name, timeout)
    if invocation.as_json:
        click.echo(document("RestoredVolume", restored))
        return
    click.echo(f"{restored.volume} on {restored.node}: snapshot {restored.snapshot}, made {ago(restored.at, invocation.now())}")
    if restored.kept:
        click.echo(f"What was there before is in {restored.kept}: `stackd volume rm {restored.kept}` deletes it.", err=True)


@volume.command(
    epilog=example("stackd volume move shop_data --to west", "stackd volume move shop_data --to west --through nas")
)
@click.argument("name")
@click.option("--to", required=True, metavar="NODE", help="The node that the data goes to.")
@click.option("--through", default="", metavar="TARGET", help="Where it is backed up on the way (default: as with `backup`).")
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def move(invocation: Invocation, name: str, to: str, through: str, detach: bool, timeout: Duration) -> None:
    """Bring a volume to another node, and the services that use it.

    They go on while most of it is read, and stop for the rest. Other volumes that they use go along. If anything fails, they go
    on where they were. The old copy is kept, and used by nobody."""
    with invocation.daemon() as daemon:
        moved = None
        for news in daemon.stream(MOVE_VOLUME, MoveRequest(volume=name, to=to, through=through)):
            _say(invocation, news.step)
            moved = news.moved or moved
        assert moved is not None
        if not detach:
            _wait(invocation, daemon, name, timeout)
    if invocation.as_json:
        click.echo(document("MovedVolumes", moved))
        return
    click.echo(f"{', '.join(moved.volumes)}: on {moved.node}")
    old = moved.volumes[0]
    click.echo(f"The old copy is kept: `stackd volume rm {old} --node {moved.source}` deletes it.", err=True)
