"""A blocking gRPC channel from a remote client to the first reachable manager of a cluster.

Any manager will do, because followers forward calls to the leader. Managers are tried in order, each with a short timeout. gRPC
retries after any failure, so a separate TLS probe finds the cause: retrying a rejected certificate is pointless.
"""

from __future__ import annotations

import queue
import socket
import ssl
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import grpc

from stackd.api.transport.mtls import CLIENT_OPTIONS, MANAGER_NAME, TlsMaterial, client_credentials
from stackd.base.errors import Unavailable

if TYPE_CHECKING:
    from stackd.api.transport.ssh_tunnel import SshRoute, SshTunnel

TRY_SECONDS = 5.0
"""Connection timeout for one manager before the next one is tried."""

_UNIX = "unix:"
_ANOTHER_CLUSTER = "its root certificate does not match the one in the client's context file"
_NOT_ACCEPTED = "it does not accept the client certificate in the context file"


class Connection(NamedTuple):
    """A channel to the daemon at `peer`. `ssh` is the destination through which it goes, if any."""

    channel: Any
    peer: str
    ssh: str = ""


def connect_manager(addresses: Sequence[str], material: TlsMaterial, route: SshRoute | None) -> Connection:
    """Connect through the first ssh host that reaches a manager, or else directly. Raises Unavailable."""
    if route is None:
        return Connection(*open_channel(addresses, material))
    failures = []
    for tunnel in route.tunnels():
        try:
            tunnel.open(may_prompt=route.may_prompt)
            channel, address = open_channel(route.addresses(addresses), material, tunnel)
        except Unavailable as error:
            failures.append(error)
        else:
            return Connection(channel, address, tunnel.destination)
    try:
        return Connection(*open_channel(addresses, material))
    except Unavailable:
        raise failures[0] from None


def open_channel(addresses: Sequence[str], material: TlsMaterial, tunnel: SshTunnel | None = None) -> tuple[Any, str]:
    """Return a channel to the first reachable manager in `addresses` (HOST:PORT), and that manager's address. Raises
    Unavailable("api.manager.unreachable").
    """
    refused = ""
    for address in addresses:
        target = address
        retries = True
        if tunnel is not None:
            target = _UNIX + tunnel.socket_to(address)
            retries = address == addresses[-1]  # the host of the tunnel may be no manager
        channel = _channel(target, material)
        reason = _connect(channel, target, material, retries=retries)
        if reason is None:
            return channel, address
        channel.close()
        refused = refused or (reason and f"cannot connect to the manager at {address}: {reason}")
    if refused:
        hint = "the root CA may have been rotated; ask an admin to issue a new context with `stackd user add`"
        raise Unavailable("api.manager.unreachable", refused, hint=hint)
    message = f"cannot reach a manager at {' or '.join(addresses)}"
    hint = (
        "check the address, and that the managers are running; if the cluster has another manager, repeat the command "
        "with `--host tcp://ADDRESS`, and a context file will remember it; if a firewall closes the port, go through ssh "
        "with `stackd context add NAME FILE --force --ssh USER@HOST`"
    )
    if tunnel is not None:
        message += f" through ssh to {tunnel.destination}: {tunnel.last_messages() or 'no answer'}"
        hint = "check there that the daemon is running, and that sshd allows this account to forward (AllowTcpForwarding)"
    raise Unavailable("api.manager.unreachable", message, hint=hint)


def _channel(address: str, material: TlsMaterial) -> Any:
    options = (*CLIENT_OPTIONS, ("grpc.ssl_target_name_override", MANAGER_NAME))
    return grpc.secure_channel(address, client_credentials(material), options=options)


def _connect(channel: Any, address: str, material: TlsMaterial, *, retries: bool) -> str | None:
    """Wait for the channel to connect. Return None on success, the reason for a permanent failure, or "" on timeout."""
    states: queue.SimpleQueue[grpc.ChannelConnectivity] = queue.SimpleQueue()
    channel.subscribe(states.put, try_to_connect=True)
    deadline = time.monotonic() + TRY_SECONDS
    while (left := deadline - time.monotonic()) > 0:
        try:
            state = states.get(timeout=left)
        except queue.Empty:
            break
        if state is grpc.ChannelConnectivity.READY:
            channel.unsubscribe(states.put)
            return None
        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            reason = _probe_tls(address, material)
            if reason or not retries:
                return reason
    return ""


def _probe_tls(address: str, material: TlsMaterial) -> str:
    """Probe the manager with a TLS handshake and return why it fails. Return "" if it succeeds or the manager is
    unreachable.
    """
    from stackd.security.tls import mutual_context

    context = mutual_context(material, server=False)
    context.set_alpn_protocols(["h2"])
    try:
        with (
            _open_socket(address) as plain,
            context.wrap_socket(plain) as secured,
        ):
            return "" if _is_certificate_accepted(secured) else _NOT_ACCEPTED
    except ssl.SSLCertVerificationError:
        return _ANOTHER_CLUSTER
    except OSError:
        return ""


def _open_socket(address: str) -> socket.socket:
    if address.startswith(_UNIX):
        return connect_unix(address.removeprefix(_UNIX), TRY_SECONDS)
    host, _, port = address.rpartition(":")
    return socket.create_connection((host.strip("[]"), int(port)), TRY_SECONDS)


def connect_unix(path: str, timeout_seconds: float) -> socket.socket:
    """Connect to a Unix socket. Raises OSError."""
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(timeout_seconds)
        connection.connect(path)
    except OSError:
        connection.close()
        raise
    return connection


def _is_certificate_accepted(secured: ssl.SSLSocket) -> bool:
    """Return True if the manager accepted the client certificate. The manager sends first after the handshake, so a rejection
    shows up on the first read.
    """
    try:
        return bool(secured.recv(1))
    except TimeoutError:
        return True
    except ssl.SSLError, ConnectionResetError:
        return False
