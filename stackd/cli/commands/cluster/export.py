"""`stackd cluster export`: write the cluster file."""

from __future__ import annotations

from pathlib import Path

import click

from stackd.api.control.cluster_file import EXPORT_CLUSTER, ExportRequest
from stackd.base.errors import Refused, StackdError
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.local_repository import repositories_of, repository_root
from stackd.cli.render.formats import document
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.files import path_inside
from stackd.util.files import write_atomic


@click.command(epilog=example("stackd cluster export cluster/", "stackd cluster export cluster/ --force"))
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.option("--for", "others", multiple=True, metavar="KEY", help="Additional age public key to encrypt for (repeatable).")
@click.option("--force", is_flag=True, help="Replace an existing cluster file. Its comments are lost.")
@output_option("table", "json")
@host_option
@pass_invocation
def export(invocation: Invocation, directory: Path, others: tuple[str, ...], force: bool) -> None:
    """Write the cluster's configuration to a directory, for git.

    The cluster file has the settings, node labels, users, registries, backup targets, sources and keys, and the secrets,
    configs and networks that belong to no stack. Credentials are encrypted for the key from `stackd secret keygen --recovery`.

    DIRECTORY should be in a clone of the repository. Its sources are then written without a copy of its credentials.
    """
    if (directory / CLUSTER_FILE).exists() and not force:
        raise Refused("cluster.file.unwritable", f"{directory / CLUSTER_FILE} already exists", hint="add --force to replace it")
    top = repository_root(directory.resolve())
    repositories = tuple(sorted(repositories_of(top))) if top is not None else ()
    with invocation.daemon() as daemon:
        exported = daemon.call(EXPORT_CLUSTER, ExportRequest(recipients=others, repositories=repositories))
    files = {directory / path_inside(name): data for name, data in exported.files.items()}
    for path, data in files.items():
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomic(path, data)
        except OSError as error:
            raise StackdError("cluster.file.unwritable", f"cannot write {path}: {error.strerror}") from error
    written = sorted(map(str, files))
    click.echo(document("ClusterExport", {"files": written}) if invocation.as_json else "\n".join(written))
    if len(repositories) < 2 and not exported.source and any("/sources." in name for name in exported.files):
        click.echo(f"note: {directory} is in no clone, so each source has its own copy of its credentials", err=True)
    add = "" if exported.source else "`stackd source add cluster --git URL --path DIR --manage-cluster` and "
    click.echo(f"Commit and push these files, then run {add}`stackd approve {exported.source or 'cluster'}`.", err=True)
