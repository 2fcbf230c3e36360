"""The way from a person's own machine to a cluster: a blocking channel to whichever of its managers answers.

Any manager will do, since one that doesn't lead carries calls on. They are tried one after the other, each for a moment only.
gRPC tries again and again whatever the reason, so TLS is asked for it: a certificate that isn't accepted now won't be later.
"""

from __future__ import annotations

import queue
import socket
import ssl
import time
from collections.abc import Sequence
from typing import Any

import grpc

from stackd.api.transport.mtls import CLIENT_OPTIONS, MANAGER_NAME, TlsMaterial, client_credentials
from stackd.base.errors import Unavailable

TRY_SECONDS = 5.0
"""How long one manager may take to answer before the next one is tried."""

_ANOTHER_CLUSTER = "its root certificate is not the one that this context knows"
_NOT_ACCEPTED = "it does not accept the certificate of this context"


def open_channel(addresses: Sequence[str], material: TlsMaterial) -> tuple[Any, str]:
    """A channel to the first of these managers (HOST:PORT) that answers, and its address.
    Raises Unavailable("api.manager.unreachable")."""
    refused = ""
    for address in addresses:
        channel = _channel(address, material)
        reason = _connect(channel, address, material)
        if reason is None:
            return channel, address
        channel.close()
        refused = refused or (reason and f"the manager at {address} can't be talked to: {reason}")
    if refused:
        hint = "the root may have been replaced; an admin issues a new context with `stackd cluster ca user`"
        raise Unavailable("api.manager.unreachable", refused, hint=hint)
    raise Unavailable(
        "api.manager.unreachable",
        f"no manager answers at {' or '.join(addresses)}",
        hint="check the address, and that the managers run",
    )


def _channel(address: str, material: TlsMaterial) -> Any:
    options = (*CLIENT_OPTIONS, ("grpc.ssl_target_name_override", MANAGER_NAME))
    return grpc.secure_channel(address, client_credentials(material), options=options)


def _connect(channel: Any, address: str, material: TlsMaterial) -> str | None:
    """None once the channel is connected; why it never will be, or "" if nobody has answered in time."""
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
        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE and (reason := _refusal(address, material)):
            return reason
    return ""


def _refusal(address: str, material: TlsMaterial) -> str:
    """What TLS has against talking to that manager; "" if nothing, or if it can't be reached."""
    from stackd.security.tls import mutual_context

    host, _, port = address.rpartition(":")
    context = mutual_context(material, server=False)
    context.set_alpn_protocols(["h2"])
    try:
        with (
            socket.create_connection((host.strip("[]"), int(port)), TRY_SECONDS) as plain,
            context.wrap_socket(plain) as secured,
        ):
            return "" if _is_welcome(secured) else _NOT_ACCEPTED
    except ssl.SSLCertVerificationError:
        return _ANOTHER_CLUSTER
    except OSError:
        return ""


def _is_welcome(secured: ssl.SSLSocket) -> bool:
    """A manager speaks first. If it turns our certificate away it does so after the handshake, in the same place."""
    try:
        return bool(secured.recv(1))
    except TimeoutError:
        return True
    except (ssl.SSLError, ConnectionResetError):
        return False
