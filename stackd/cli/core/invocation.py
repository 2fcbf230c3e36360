"""The state of one CLI run: the daemon address, the output format, the environment and the clock.

Commands receive it through `@pass_invocation`. Tests replace `connect` with a fake client and `now` with a fixed time.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import click

from stackd.api.transport.paths import default_data_dir, socket_path
from stackd.base.time import Instant

if TYPE_CHECKING:
    from stackd.api.rpc.method import A, Q, Streaming, Unary
    from stackd.api.transport.client import ResponseStream
    from stackd.api.transport.mtls import TlsMaterial
    from stackd.cli.core.oidc_login import OidcSession

TCP = "tcp://"


class Daemon(Protocol):
    """The daemon client interface used by commands. Implemented by `stackd.api.transport.client.Client`."""

    def call(self, method: Unary[Q, A], request: Q) -> A: ...
    def stream(self, method: Streaming[Q, A], request: Q) -> ResponseStream[A]: ...
    def close(self) -> None: ...


class Connect(Protocol):
    """A function that creates an RPC client for the first reachable daemon address in `hosts`. `material` holds the client
    certificate, key and CA certificates for connecting to a remote manager.
    """

    def __call__(self, *hosts: str, material: TlsMaterial | None = None) -> Daemon: ...


def connect(*hosts: str, material: TlsMaterial | None = None) -> Daemon:
    """Create a daemon client. gRPC is imported here rather than at startup."""
    from stackd.api.transport.client import Client

    return Client(*hosts, material=material)


def _now() -> Instant:
    return Instant(time.time_ns())


@dataclass(slots=True)
class Invocation:
    """Settings of one CLI run. `interactive` is True if the user can be prompted; `live` is True if lines on stderr can be
    redrawn; `attended` is True if stdin and stdout are terminals.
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
    _session: OidcSession | None = field(default=None, init=False)

    @contextmanager
    def daemon(self) -> Iterator[Daemon]:
        """Yield an RPC client for the daemon that `--host` or `--context` selects, and close it afterwards. Raises Unavailable
        if the daemon is unreachable, or StackdError if the remote access credentials are missing or invalid.
        """
        client = self._client()
        try:
            yield client
        finally:
            client.close()

    @contextmanager
    def local_daemon(self) -> Iterator[Daemon]:
        """Yield a client of the local daemon. Raises click.UsageError if a remote daemon is selected."""
        if not self.is_local:
            raise click.UsageError(
                "this command only works with the local daemon: omit --context, $STACKD_CONTEXT and tcp:// addresses"
            )
        with self.daemon() as daemon:
            yield daemon

    @property
    def is_local(self) -> bool:
        """Return True if commands are sent to the local daemon."""
        host, context = self._destination()
        return not context and not host.startswith(TCP)

    @property
    def selected_context(self) -> str:
        """Return the value of `--context` or $STACKD_CONTEXT, which selects the credentials for a remote cluster by name, by
        file path or as a token. Return "" if the local daemon is used.
        """
        return self._destination()[1]

    def use_token(self, token: str) -> None:
        """Use `token`, a one-line encoding of manager addresses and client credentials, for later connections to the cluster
        instead of the credentials that `--context` selected.
        """
        self.host, self.context = self._destination()[0], token

    def context_file(self) -> Path | None:
        """Return the path of the remote access credentials file that `--context` or $STACKD_CONTEXT selects. Return None if the
        credentials were given as a token, or if the local daemon is used.
        """
        context = self.selected_context
        if not context:
            return None
        from stackd.cli.core.contexts import context_path, is_token

        return None if is_token(context) else context_path(context, self.environment)

    def _client(self) -> Daemon:
        host, context = self._destination()
        if not context:
            return self.connect(host or f"unix://{socket_path(default_data_dir(self.environment))}")
        if host and not host.startswith(TCP):
            raise click.UsageError(f"--context requires a manager address (tcp://HOST), not {host}")
        from stackd.cli.core.contexts import load_context

        found = load_context(context, self.environment)
        hosts = (host,) if host else tuple(f"{TCP}{address}" for address in found.managers)
        if found.audience:
            from stackd.cli.core.oidc_login import OidcSession, RenewingDaemon

            self._session = self._session or OidcSession(found, [one.removeprefix(TCP) for one in hosts], self.environment)
            return RenewingDaemon(self._session, lambda material: self.connect(*hosts, material=material))
        return self.connect(*hosts, material=found.material(self.now()))

    def _destination(self) -> tuple[str, str]:
        """Return the daemon address (`--host`) and the selected remote access credentials (`--context`); either may be "".

        Command line options take precedence over $STACKD_HOST and $STACKD_CONTEXT, and a Unix socket needs no credentials.
        """
        host, context = self.host, self.context
        if not host and not context:
            host = self.environment.get("STACKD_HOST", "")
        if not context and (not host or host.startswith(TCP)):
            context = self.environment.get("STACKD_CONTEXT", "")
        return host, context

    @property
    def as_json(self) -> bool:
        return self.output == "json"


pass_invocation = click.make_pass_decorator(Invocation)
