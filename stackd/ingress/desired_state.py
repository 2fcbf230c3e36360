"""What an entry node is to serve: host names, the tasks behind them, and their certificates.

Managers make it from the replicated state and send it to entry nodes alone; keys are in memory there, and never in a file.
"""

from __future__ import annotations

import msgspec

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.engine.state.values import Attachment


class Server(Record):
    """A task that takes requests, at its address on a network that the entry node is on too."""

    task: TaskId
    address: str


class Site(Record):
    """Requests for `host` whose path is `path` or lies below it go to the port of these tasks. `secure`: the name has https,
    and http leads there, once there is a certificate. One without a `service` is served no longer."""

    host: str
    path: str
    service: str = ""
    port: int = 0
    http2: bool = False
    secure: bool = False
    servers: tuple[Server, ...] = ()

    @property
    def key(self) -> str:
        return f"{self.host}{self.path}"


class Chain(Record):
    """The certificate of a host name with its key, in PEM form; b"": there is none any more."""

    host: str
    pem: bytes

    def __repr__(self) -> str:
        return f"Chain(host={self.host!r}, pem=<{len(self.pem)} bytes>)"


class Answer(Record):
    """What an authority is to be shown that asks for a token, or for the certificate of the `host` at the port for https."""

    token: str
    answer: str
    host: str = ""


class NodeEntry(Record, tag="node-entry"):
    """What an entry node serves. `ports` are those for http and https, None: it serves nothing. `attachments` are its own
    addresses on the networks of the tasks, `answers` all that authorities may ask for. `complete`: these are all sites and
    chains; else those that have changed. `by_tls`: authorities ask at the port for https."""

    ports: tuple[int, int] | None
    attachments: tuple[Attachment, ...] = ()
    complete: bool = True
    sites: tuple[Site, ...] = ()
    chains: tuple[Chain, ...] = ()
    answers: tuple[Answer, ...] = ()
    by_tls: bool = False


NOTHING = NodeEntry(ports=None)


def known_after(known: NodeEntry, message: NodeEntry) -> NodeEntry:
    """What a node knows once it has heard `message`; complete, and in order."""
    sites = {} if message.complete else {site.key: site for site in known.sites}
    chains = {} if message.complete else {chain.host: chain for chain in known.chains}
    sites |= {site.key: site for site in message.sites}
    chains |= {chain.host: chain for chain in message.chains}
    return msgspec.structs.replace(
        message,
        complete=True,
        sites=tuple(site for _, site in sorted(sites.items()) if site.service),
        chains=tuple(chain for _, chain in sorted(chains.items()) if chain.pem),
    )
