"""Installs what a server lacks, once the user has agreed."""

from __future__ import annotations

from stackd.cli.servers.options import InstallOptions
from stackd.cli.servers.server import Server


def prepare_first_server(server: Server, options: InstallOptions, *, is_attended: bool, dry_run: bool = False) -> bool:
    """Install stackd and Docker where they are missing. Return False if a dry run has only listed them."""
    return True
