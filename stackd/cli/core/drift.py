"""Warns when a command makes the cluster differ from its cluster file."""

from __future__ import annotations

from contextlib import suppress

import click

from stackd.api.rpc.method import Empty, Unary
from stackd.api.transport.client import Client
from stackd.base.errors import StackdError, Unavailable

DECLARABLE = frozenset(
    {
        *("UpdateCluster", "ChangeCertificates", "UpdateNode", "IssueRestrictedUser", "RemoveUser"),
        *("CreateNetwork", "CreateConfig", "CreateSecret", "UpdateContent", "RemoveObject", "LogIn", "LogOut"),
        *("AddBackupTarget", "RemoveBackupTarget", "PutSource", "RemoveSource", "AddFileKey", "AddEnvironmentKey", "BindKey"),
    }
)
"""The methods that can change what a cluster file declares. They are named, so that a command imports only its own."""


class DriftReportingClient(Client):
    """A client that prints the differences from the cluster file that each of its calls causes."""

    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        if method.name not in DECLARABLE:
            return super().call(method, request)
        from stackd.api.control.cluster_file import DRIFT, DriftView

        try:
            before = super().call(DRIFT, Empty())
        except Unavailable:
            raise
        except StackdError:  # a refusal that the call itself explains better
            before = DriftView()
        response = super().call(method, request)
        with suppress(StackdError):  # the command has succeeded, even if it has removed its own user
            after = super().call(DRIFT, Empty()) if before.source else before
            if paths := sorted(path for path, _ in {*after.entries} - {*before.entries}):
                click.echo(f"warning: the cluster file now differs in {', '.join(paths)}\n  hint: {after.hint}", err=True)
        return response
