"""The network namespace of the node's proxy: on the networks of the tasks that it leads requests to, as a task would be.

It is in a directory that lasts as long as the host is up, with all that the proxy needs; so the proxy outlives the daemon.
Which networks it is on is on file there.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from stackd.base.ids import TaskId
from stackd.base.records import decoder, encode
from stackd.engine.state.values import Attachment
from stackd.net.kernel import namespaces
from stackd.net.overlay.plan import Plug, plugs_of
from stackd.net.overlay.reconciler import Member, Wiring

PLACE = Path("/run/stackd/proxies")

OWNER = "owner"
"""The file that names the data directory."""

_ID = TaskId("the proxy")
_NAMESPACE = "namespace"

_NAME = "sdproxy"
"""Its ends of interfaces on the host's side."""

_decode = decoder(tuple[Attachment, ...]).decode


def orphans() -> Iterator[Path]:
    """The directories of proxies whose data directory is gone: nobody is left who would end them."""
    for folder in PLACE.iterdir() if PLACE.is_dir() else ():
        try:
            if not Path((folder / OWNER).read_text()).is_dir():
                yield folder
        except OSError:
            continue  # somebody is just making it, or removing it


def forget(folder: Path) -> None:
    """Remove the directory of a proxy that has ended."""
    namespaces.remove(folder / _NAMESPACE)
    shutil.rmtree(folder, ignore_errors=True)


class ProxyNetwork:
    """That of one data directory, `owner`."""

    def __init__(self, owner: Path) -> None:
        self._owner = owner.resolve()
        self._folder = PLACE / hashlib.sha256(os.fsencode(self._owner)).hexdigest()[:12]
        self._namespace = self._folder / _NAMESPACE
        self._file = self._folder / "networks"
        self._present: tuple[Attachment, ...] | None = None

    def members(self) -> Iterator[tuple[Member, str]]:
        """The proxy as an earlier daemon has left it, if it did."""
        if namespaces.is_namespace(self._namespace) and (known := self._known()):
            yield self._member(known), str(self._namespace)

    def connect(self, wiring: Wiring, attachments: Sequence[Attachment]) -> Path | None:
        """Have it on these networks alone; None if it isn't to be on any, and never was. Raises OSError."""
        wanted = tuple(attachments)
        if not wanted and not self._folder.exists():
            return None
        if self._present != wanted or not namespaces.is_namespace(self._namespace):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self._folder / OWNER).write_text(str(self._owner))
            namespaces.make(self._namespace)
            self._file.write_bytes(encode(wanted))
            wiring.plug(self._member(wanted), str(self._namespace))
            self._present = wanted
        return self._namespace

    def _known(self) -> tuple[Attachment, ...]:
        try:
            known: tuple[Attachment, ...] = _decode(self._file.read_bytes())
        except (OSError, msgspec.DecodeError):
            return ()
        return known

    def _member(self, attachments: Sequence[Attachment]) -> Member:
        """Its interfaces have the names of their networks: others come and go."""
        plugs = tuple(
            Plug(plug.endpoint, plug.network, f"net{hashlib.sha256(plug.network.encode()).hexdigest()[:10]}", plug.addresses)
            for plug in plugs_of(_NAME, attachments)
        )
        return Member(_ID, _NAME, plugs, "", lambda: namespaces.is_namespace(self._namespace), asks=False)
