"""The state of one CLI run: the daemon address, the output format, the environment and the clock.

Commands receive it through `@pass_invocation`. Tests replace `connect` with a fake client and `now` with a fixed time.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import click

from stackd.api.transport.destination import TCP, Destination, choose_destination, context_names
from stackd.api.transport.paths import SYSTEM_DATA_DIR, default_data_dir, socket_path
from stackd.base.errors import Unavailable
from stackd.base.time import Instant
from stackd.cli.core.empty_values import check_context_variable

if TYPE_CHECKING:
    from stackd.api.rpc.method import Streaming, Unary
    from stackd.api.transport.client import ResponseStream
    from stackd.api.transport.contexts import Context
    from stackd.api.transport.mtls import TlsMaterial
    from stackd.api.transport.oidc_login import OidcSession
    from stackd.api.transport.ssh_tunnel import SshRoute
    from stackd.api.views import WarningView

_FIRST_STEPS = (
    "set up a server with `stackd cluster init --server USER@HOST --git URL` for stack files in git, or with "
    "`stackd launch --server USER@HOST` for an application; `stackd context add NAME FILE` connects to an existing cluster, "
    "and `stackd up DIR` starts a daemon on this computer"
)


class Daemon(Protocol):
    """The daemon client interface used by commands. Implemented by `stackd.api.transport.client.Client`."""

    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A: ...
    def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> ResponseStream[A]: ...
    def close(self) -> None: ...


class Connect(Protocol):
    """A function that creates an RPC client for the first reachable daemon address in `hosts`. `material` holds the client
    certificate, key and CA certificates for connecting to a remote manager.
    """

    def __call__(self, *hosts: str, material: TlsMaterial | None = None, ssh: SshRoute | None = None) -> Daemon: ...


def connect(
    *hosts: str, material: TlsMaterial | None = None, timeout_seconds: float | None = None, ssh: SshRoute | None = None
) -> Daemon:
    """Create a daemon client. gRPC is imported here rather than at startup."""
    from stackd.cli.core.drift import DriftReportingClient

    if ssh and timeout_seconds:  # a shell's completion has no time for a password
        ssh = replace(ssh, may_prompt=False)
    return DriftReportingClient(*hosts, material=material, timeout_seconds=timeout_seconds, ssh=ssh)


def _now() -> Instant:
    return Instant(time.time_ns())


@dataclass(slots=True)
class Invocation:
    """Settings of one CLI run. `interactive` is True if the user can be prompted; `live` is True if lines on stderr can be
    redrawn; `attended` is True if stdin and stdout are terminals; `columns` is the width of the terminal on stdout, or 0.
    """

    connect: Connect = connect
    now: Callable[[], Instant] = _now
    environment: Mapping[str, str] = field(default_factory=lambda: os.environ)
    interactive: bool = False
    live: bool = False
    host: str = ""
    context: str = ""
    output: str = "table"
    attended: bool = False
    columns: int = 0
    arguments: tuple[str, ...] = ()
    _destinations: dict[tuple[str, str], Destination] = field(default_factory=dict, init=False)
    _session: OidcSession | None = field(default=None, init=False)
    _remote: tuple[Context, Daemon] | None = field(default=None, init=False)
    warnings: list[WarningView] = field(default_factory=list, init=False)
    """The warnings about the context that have been printed."""
    covered_kinds: set[str] = field(default_factory=set, init=False)
    """The kinds of warnings that the commands which this one runs leave out, because it deals with them itself."""

    @contextmanager
    def daemon(self) -> Iterator[Daemon]:
        """Yield an RPC client for the daemon that `--host` or `--context` selects, and close it afterwards. Raises Unavailable
        if the daemon is unreachable, or StackdError if the remote access credentials are missing or invalid.
        """
        client = self._client()
        try:
            yield client
        except Unavailable as error:
            if error.code == "api.no_daemon" and not self.destination.origin:
                error.hint = self._hint_without_daemon() or error.hint
            raise
        finally:
            client.close()
            self._follow_managers()

    @contextmanager
    def local_daemon(self) -> Iterator[Daemon]:
        """Yield a client of the local daemon. Raises click.UsageError if a remote daemon is selected."""
        if not self.is_local:
            raise click.UsageError(
                f"this command only works with the local daemon, but {self.destination.origin} selects a remote cluster: "
                f"run it on the node, or add --host unix://{socket_path(default_data_dir(self.environment))}"
            )
        with self.daemon() as daemon:
            yield daemon

    @property
    def is_local(self) -> bool:
        """Return True if commands are sent to the local daemon."""
        return self.destination.is_local

    @property
    def selected_context(self) -> str:
        """Return the context in use, which selects the credentials for a remote cluster by name, by
        file path or as a token. Return "" if the local daemon is used.
        """
        return self.destination.context

    def use_token(self, token: str) -> None:
        """Use `token`, a one-line encoding of manager addresses and client credentials, for later connections to the cluster
        instead of the credentials that `--context` selected.
        """
        self.host, self.context = self.destination.host, token

    def context_file(self) -> Path | None:
        """Return the path of the remote access credentials file that `--context` or $STACKD_CONTEXT selects. Return None if the
        credentials were given as a token, or if the local daemon is used.
        """
        context = self.selected_context
        if not context:
            return None
        from stackd.api.transport.contexts import context_path, is_token

        return None if is_token(context) else context_path(context, self.environment)

    def _client(self) -> Daemon:
        check_context_variable(self.environment, self.host, self.context)
        host, context, _ = self.destination
        if not context:
            return self.connect(host)
        if host and not host.startswith(TCP):
            raise click.UsageError(f"--context requires a manager address (tcp://HOST), not {host}")
        from stackd.api.transport.contexts import load_context

        found = load_context(context, self.environment)
        hosts = (host,) if host else tuple(f"{TCP}{address}" for address in found.managers)
        if found.audience:
            from stackd.api.transport.oidc_login import OidcSession, RenewingDaemon

            managers = [address.removeprefix(TCP) for address in hosts]
            self._session = self._session or OidcSession(found, managers, self.environment, ssh=self._ssh_route(found))
            return RenewingDaemon(self._session, lambda material: self._connect_remote(found, hosts, material))
        return self._connect_remote(found, hosts, found.material(self.now()))

    def _connect_remote(self, context: Context, hosts: tuple[str, ...], material: TlsMaterial) -> Daemon:
        from stackd.cli.core.context_upkeep import expiry_warning, unused_ssh_warning

        client = self.connect(*hosts, material=material, ssh=self._ssh_route(context))
        self._remote = context, client
        self._warn_once(expiry_warning(context, self.now(), is_token=self.context_file() is None))
        self._warn_once(unused_ssh_warning(context, *self.reached()))
        return client

    def _ssh_route(self, context: Context) -> SshRoute | None:
        if not context.ssh:
            return None
        from stackd.api.transport.ssh_tunnel import SshRoute

        return SshRoute(context.ssh, tries_own_manager=not self.destination.host)

    def reached(self) -> tuple[str, str]:
        """Return the manager's address and the ssh destination of the last remote connection. Either may be ""."""
        from stackd.api.transport.client import Client

        if self._remote is None or not isinstance(client := self._remote[1], Client):
            return "", ""
        return client.peer, client.ssh_destination

    def _follow_managers(self) -> None:
        if self._remote is None:
            return
        from stackd.api.transport.client import Client
        from stackd.cli.core.context_upkeep import follow_managers

        context, client = self._remote
        if isinstance(client, Client) and client.managers:
            self._warn_once(follow_managers(context, self.context_file(), client.managers, *self.reached()))

    def _warn_once(self, warning: WarningView | None) -> None:
        if warning and warning not in self.warnings:
            self.warnings.append(warning)
            click.echo(f"warning: {warning.message}\n  hint: {warning.hint}", err=True)

    @property
    def destination(self) -> Destination:
        """Return the daemon to use. The saved context is read once, so that a running command never changes clusters."""
        key = self.host, self.context
        if key not in self._destinations:
            self._destinations[key] = choose_destination(self.environment, *key)
        return self._destinations[key]

    @property
    def shown_arguments(self) -> list[str]:
        """Return the command line for use in a hint, without a user token."""
        from stackd.api.transport.contexts import TOKEN_PREFIX

        return [f"{one.partition(TOKEN_PREFIX)[0]}TOKEN" if TOKEN_PREFIX in one else one for one in self.arguments]

    def describe_cluster(self) -> str:
        """Name the selected cluster for people, without revealing a token."""
        host, context, _ = self.destination
        if not context:
            return f"the local daemon ({host.removeprefix('unix://')})" if self.is_local else host
        from stackd.api.transport.contexts import is_token, load_context

        address = host.removeprefix(TCP)
        if not address:
            found = load_context(context, self.environment)
            address = f"ssh {found.ssh[0]}" if found.ssh else found.managers[0]
        return address if is_token(context) else f"context {context} ({address})"

    def show_progress(self, text: str) -> None:
        """Print a line that is of use only to a person at a terminal."""
        if self.live:
            click.echo(text, err=True)

    def note_local_only(self) -> None:
        """Tell the user if the current command ignores the selected remote cluster."""
        if not self.is_local:
            click.echo(
                f"note: this command acts on this host, not on the cluster that {self.destination.origin} selects", err=True
            )

    def _hint_without_daemon(self) -> str:
        """Suggest the daemons that the user may have meant in place of the default one, or how to get one, or return ""."""
        hints = [f"run `stackd context use {name}`" for name in context_names(self.environment)[:3]]
        if os.path.isdir(SYSTEM_DATA_DIR) and default_data_dir(self.environment) != SYSTEM_DATA_DIR:
            hints.insert(0, "repeat the command with sudo to reach this host's node")
        if not hints and not os.path.isdir(default_data_dir(self.environment)):  # no node has ever run here
            return _FIRST_STEPS
        return ", or ".join(hints)

    @property
    def as_json(self) -> bool:
        return self.output == "json"


pass_invocation = click.make_pass_decorator(Invocation)
