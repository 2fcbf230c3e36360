"""Unlocks the manager on a server."""

from __future__ import annotations

import click

from stackd.cli.servers.server import Server


def unlock(server: Server, key: str) -> None:
    click.echo(f"==> {server.destination}: unlock the manager", err=True)
    server.run_json("stackd", "cluster", "unlock", stdin=key)


def unlock_hint(server: Server) -> str:
    command = " ".join((*server.as_root[:1], "stackd cluster unlock"))
    return f"run `ssh -t {server.destination} {command}`, and then repeat this command"
