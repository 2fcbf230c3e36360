"""`stackd cluster`: the command group, and the commands that show and update cluster settings."""

from __future__ import annotations

from typing import IO

import click

from stackd.api.cluster import CHANGE_CERTIFICATES, CLUSTER_INFO, SET_AUTOLOCK, AutolockRequest, ChangeCertificatesRequest
from stackd.api.control.service import UPDATE_CLUSTER, ClusterRequest, IngressRequest
from stackd.api.node import LOCAL_NODE
from stackd.api.rpc.method import Empty
from stackd.api.views import ClusterInfoView
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.commands.cluster.ingress_options import ingress_options
from stackd.cli.core.groups import LazyGroup
from stackd.cli.core.input_files import read_limited
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import DURATION, SIZE, example, host_option, output_option
from stackd.cli.render.cluster import format_cluster_info, format_settings, format_unlock_key
from stackd.cli.render.formats import document

_NO_LEADER = "manager.no_leader"
_LOST_QUORUM_HINT = (
    "if this persists, restore the unreachable managers; only if they are permanently lost, see `stackd cluster "
    "force-new --help`"
)
_REMOVED = "daemon.removed"
_NO_CLUSTER_INFO_CODES = ("daemon.no_cluster", "daemon.not_a_manager", "daemon.locked", _REMOVED)


@click.group(
    cls=LazyGroup,
    commands_at={
        "init": "stackd.cli.commands.cluster.join:init",
        "join": "stackd.cli.commands.cluster.join:join",
        "join-token": "stackd.cli.commands.cluster.join:join_token",
        "leave": "stackd.cli.commands.cluster.join:leave",
        "info": "stackd.cli.commands.cluster.cluster:info",
        "update": "stackd.cli.commands.cluster.cluster:update",
        "notify": "stackd.cli.commands.cluster.notify:notify",
        "ca": "stackd.cli.commands.cluster.ca:ca",
        "unlock": "stackd.cli.commands.cluster.unlock:unlock",
        "unlock-key": "stackd.cli.commands.cluster.unlock:unlock_key",
        "backup": "stackd.cli.commands.cluster.recovery:backup",
        "restore": "stackd.cli.commands.cluster.recovery:restore",
        "force-new": "stackd.cli.commands.cluster.recovery:force_new",
    },
    epilog=example("stackd cluster init --advertise-addr 10.0.0.1", "stackd cluster join --token STKN-1-... 10.0.0.1"),
)
def cluster() -> None:
    """Manage the cluster."""


@click.command(epilog=example("stackd cluster info", "stackd cluster info -o json"))
@output_option("table", "json")
@host_option
@pass_invocation
def info(invocation: Invocation) -> None:
    """Show information about the cluster and this node.

    On a worker, or on a node that isn't in a cluster, only the node is shown. If the cluster has no leader, the node is shown
    and the command then fails with that error.
    """
    with invocation.daemon() as daemon:
        local_node = daemon.call(LOCAL_NODE, Empty()) if invocation.is_local else None
        found: ClusterInfoView | None = None
        failure: StackdError | None = None
        try:
            found = daemon.call(CLUSTER_INFO, Empty())
        except (Refused, Unavailable) as error:
            if local_node is None or error.code not in (*_NO_CLUSTER_INFO_CODES, _NO_LEADER):
                raise
            failure = error
    if invocation.as_json:
        click.echo(document("ClusterInfo", {"node": local_node, "cluster": found}))
    else:
        click.echo(format_cluster_info(local_node, found, invocation.now()))
    if failure is not None and failure.code == _REMOVED:
        raise failure
    if failure is not None and failure.code == _NO_LEADER:
        raise Unavailable(_NO_LEADER, failure.message, hint=_LOST_QUORUM_HINT)


@click.command(
    epilog=example(
        "stackd cluster update --rebalance 2",
        "stackd cluster update --autolock",
        "stackd cluster update --backup-to nas",
        "stackd cluster update --notify ops_chat",
        "stackd cluster update --log-retention 30d --log-max-size 5g",
        "stackd cluster update --default-addr-pool 10.64.0.0/12 --default-addr-pool-mask-length 22",
        "stackd cluster update --allow-rm host --allow-add /srv --allow-add /dev/dri",
        "stackd cluster update --acme-email ops@example.com",
    )
)
@click.option(
    "--rebalance", type=int, metavar="N", help="Move N tasks at a time to a node that joins or recovers (0 to disable)."
)
@click.option("--audit-days", type=click.IntRange(1, 3650), metavar="N", help="Number of days to keep audit log entries.")
@click.option("--history", type=int, metavar="N", help="Number of task records to keep per slot.")
@click.option(
    "--default-addr-pool",
    "pools",
    multiple=True,
    metavar="CIDR",
    help="Address pool for the subnets of new networks (repeatable; replaces the current pools).",
)
@click.option("--default-addr-pool-mask-length", "mask_length", type=int, metavar="BITS", help="Prefix length of new subnets.")
@click.option("--cert-expiry", type=DURATION, help="Validity period of newly issued node certificates.")
@click.option("--autolock/--no-autolock", default=None, help="Require the unlock key to start a manager.")
@click.option(
    "--allow-add",
    "allow",
    multiple=True,
    metavar="PATH",
    help=(
        "Allow stacks from git or from users with the deployer role to use a host path; "
        "`host` allows all host access (repeatable)."
    ),
)
@click.option(
    "--backup-to", metavar="TARGET", help="Backup target for scheduled backups of the cluster state (`off` to disable)."
)
@click.option("--backup-schedule", metavar="CRON", help='Backup schedule, in UTC (default: "0 4 * * *").')
@click.option(
    "--notify",
    multiple=True,
    metavar="SECRET",
    help=(
        "Send notifications of all cluster problems to the URL in this secret "
        "(repeatable; replaces the current targets; `off` to disable)."
    ),
)
@click.option(
    "--pushed-image-retention",
    type=DURATION,
    help="Remove pushed images after this time, such as 720h, unless a service or rollback needs them (default: 0, keep all).",
)
@click.option("--log-retention", type=DURATION, help="Time to keep the logs of removed tasks (default: 7d; 0 keeps none).")
@click.option("--log-max-size", type=SIZE, help="Disk space for the logs of removed tasks on each node (default: 1g).")
@click.option("--allow-rm", "disallow", multiple=True, metavar="PATH", help="Remove an allowed host path (repeatable).")
@click.option(
    "--acme-email",
    metavar="ADDRESS",
    help="Enable ACME certificates for public host names with this contact address, and accept the CA's terms (`off` to "
    "disable).",
)
@click.option("--acme-directory", default="", metavar="URL", help="ACME directory URL (default: Let's Encrypt).")
@click.option("--acme-roots", type=click.File("rb"), help="Additional root certificates to trust for the ACME server.")
@click.option("--acme-eab-kid", default="", metavar="ID", help="Key ID for a CA that requires external account binding.")
@click.option("--acme-eab-key-file", type=click.File("rb"), help="File with the HMAC key for --acme-eab-kid (- for stdin).")
@click.option(
    "--acme-challenge",
    type=click.Choice(("http-01", "tls-alpn-01", "dns-01")),
    help="ACME challenge type, validated on port 80, on port 443 or in DNS respectively (default: http-01).",
)
@click.option(
    "--acme-dns", metavar="PROVIDER", help="DNS provider for dns-01 and wildcard names, such as cloudflare (`off` to remove)."
)
@click.option("--acme-dns-secret", default="", metavar="NAME", help="Secret with that provider's options (default: acme-dns).")
@click.option(
    "--acme-hook",
    metavar="PROGRAM",
    help="Program that updates DNS records for dns-01 and wildcard names; must exist on all managers (`off` to remove).",
)
@ingress_options
@output_option("table", "json")
@host_option
@pass_invocation
def update(
    invocation: Invocation,
    rebalance: int | None,
    history: int | None,
    audit_days: int | None,
    pools: tuple[str, ...],
    mask_length: int | None,
    cert_expiry: Duration | None,
    autolock: bool | None,
    allow: tuple[str, ...],
    disallow: tuple[str, ...],
    acme_email: str | None,
    acme_directory: str,
    acme_roots: IO[bytes] | None,
    acme_eab_kid: str,
    acme_eab_key_file: IO[bytes] | None,
    acme_challenge: str | None,
    acme_dns: str | None,
    acme_dns_secret: str,
    acme_hook: str | None,
    backup_to: str | None,
    backup_schedule: str | None,
    notify: tuple[str, ...],
    pushed_image_retention: Duration | None,
    log_retention: Duration | None,
    log_max_size: int | None,
    ingress: IngressRequest | None,
) -> None:
    """Update the cluster settings and print them."""
    if acme_email is None and (acme_directory or acme_roots):
        raise click.UsageError("--acme-directory and --acme-roots require --acme-email")
    if (acme_eab_kid or acme_eab_key_file) and not (acme_eab_kid and acme_eab_key_file and acme_directory):
        raise click.UsageError("specify --acme-eab-kid, --acme-eab-key-file and --acme-directory together")
    if acme_dns_secret and acme_dns in (None, "off"):
        raise click.UsageError("--acme-dns-secret requires --acme-dns PROVIDER")
    request = ClusterRequest(
        history=history,
        audit_days=audit_days,
        rebalance=rebalance,
        address_pools=pools or None,
        subnet_bits=mask_length,
        allow=allow,
        disallow=disallow,
        acme_email="" if acme_email == "off" else acme_email,
        acme_directory=acme_directory,
        acme_roots=read_limited(acme_roots, "--acme-roots") if acme_roots is not None else b"",
        acme_eab_kid=acme_eab_kid,
        acme_eab_key=read_limited(acme_eab_key_file, "--acme-eab-key-file").decode(errors="replace").strip()
        if acme_eab_key_file is not None
        else "",
        acme_challenge=acme_challenge,
        acme_dns="" if acme_dns == "off" else acme_dns,
        acme_dns_secret=acme_dns_secret,
        acme_hook="" if acme_hook == "off" else acme_hook,
        backup_to="" if backup_to == "off" else backup_to,
        backup_schedule=backup_schedule,
        ingress=ingress,
        notify=() if notify == ("off",) else notify or None,
        pushed_image_retention_seconds=None if pushed_image_retention is None else -(-pushed_image_retention // SECOND),
        log_retention_seconds=None if log_retention is None else min(-(-log_retention // SECOND), 1 << 32),
        log_max_bytes=log_max_size,
    )
    with invocation.daemon() as daemon:
        settings = daemon.call(UPDATE_CLUSTER, request)
        if audit_days is not None and settings.audit_days != audit_days:  # an older leader ignores the field
            hint = "upgrade all managers; `stackd node ls -o wide` shows their versions"
            raise Refused("cluster.upgrading", "cannot set --audit-days: the leader runs an older version", hint=hint)
        if acme_eab_kid and acme_email != "off" and settings.acme_eab_kid != acme_eab_kid:
            hint = "upgrade all managers; `stackd node ls -o wide` shows their versions"
            raise Refused("cluster.upgrading", "cannot set --acme-eab-kid: the leader runs an older version", hint=hint)
        _check_applied("--acme-dns", acme_email != "off" and request.acme_dns, settings.acme_dns)
        _check_applied("--notify", request.notify, settings.notify)
        _check_applied("--pushed-image-retention", pushed_image_retention, settings.pushed_image_retention_seconds)
        _check_applied("the log options", (log_retention, log_max_size) != (None, None), settings.log_max_bytes)
        _check_applied("the ingress options", ingress, settings.ingress)
        _check_applied("--default-rule", ingress and ingress.default_rule, settings.ingress and settings.ingress.default_rule)
        if cert_expiry is not None:
            daemon.call(CHANGE_CERTIFICATES, ChangeCertificatesRequest(life_seconds=cert_expiry // SECOND))
        key = _set_autolock(daemon, autolock)
        click.echo(document("Cluster", settings) if invocation.as_json else format_settings(daemon.call(CLUSTER_INFO, Empty())))
    if key:
        click.echo(format_unlock_key(key), err=True)


def _check_applied(option: str, requested: object, stored: object) -> None:
    """Raise Refused if a setting was turned on but is still off, because an older leader ignores unknown fields."""
    if requested and not stored:
        hint = "upgrade all managers; `stackd node ls -o wide` shows their versions"
        raise Refused("cluster.upgrading", f"cannot set {option}: the leader runs an older version", hint=hint)


def _set_autolock(daemon: Daemon, on: bool | None) -> str:
    """Turn autolock on or off, unless `on` is None. Return the unlock key if autolock was turned on, else ""."""
    return daemon.call(SET_AUTOLOCK, AutolockRequest(on=on)).key if on is not None else ""
