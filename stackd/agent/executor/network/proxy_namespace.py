"""The network namespace of the ingress proxy, which is attached to its backends' networks like a task.

The namespace, its list of networks and the proxy's files are in a directory under /run, so the proxy outlives the daemon.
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
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.plan import Veth, veths_of
from stackd.net.overlay.reconciler import OverlayReconciler

PROXIES_DIR = Path("/run/stackd/proxies")

OWNER_FILE = "owner"
"""Name of the file, in an ingress proxy's directory under /run, that holds the state directory path of the daemon that started
the proxy.
"""

_ID = TaskId("the proxy")
_NAMESPACE = "namespace"

_NAME = "sdproxy"
"""Name prefix for the host side of the ingress proxy's veth pairs."""

_decode = decoder(tuple[Attachment, ...]).decode


def proxy_dir(owner: Path) -> Path:
    """Return the directory of the proxy of the executor whose state is in `owner`."""
    return PROXIES_DIR / hashlib.sha256(os.fsencode(owner.resolve())).hexdigest()[:12]


def orphans() -> Iterator[Path]:
    """Yield the directories of ingress proxies whose daemon's data directory no longer exists. No daemon would otherwise stop
    them.
    """
    return (folder for folder, owner in proxies() if not owner.is_dir())


def proxies() -> Iterator[tuple[Path, Path]]:
    """Yield the directory of each ingress proxy on this host, with the state directory of its executor."""
    for folder in PROXIES_DIR.iterdir() if PROXIES_DIR.is_dir() else ():
        try:
            yield folder, Path((folder / OWNER_FILE).read_text())
        except OSError:
            continue  # the directory is being created or removed


def remove_proxy_dir(folder: Path) -> None:
    """Remove the network namespace and runtime directory of an ingress (HTTP reverse) proxy that has exited."""
    namespaces.remove(folder / _NAMESPACE)
    shutil.rmtree(folder, ignore_errors=True)


class ProxyNamespace:
    """The network namespace in which this daemon's HTTP reverse proxy (ingress) reaches tasks. `owner` is the daemon's state
    directory, from whose path the namespace's location is derived.
    """

    def __init__(self, owner: Path) -> None:
        self._owner = owner.resolve()
        self._folder = proxy_dir(owner)
        self._namespace = self._folder / _NAMESPACE
        self._file = self._folder / "networks"
        self._present: tuple[Attachment, ...] | None = None

    def members(self) -> Iterator[tuple[OverlayMember, str]]:
        """Yield the ingress proxy's overlay network attachments and namespace path, if a previous daemon created them."""
        if namespaces.is_namespace(self._namespace) and (known := self._known()):
            yield self._member(known), str(self._namespace)

    def connect(self, reconciler: OverlayReconciler, attachments: Sequence[Attachment]) -> Path | None:
        """Attach the ingress proxy's network namespace to exactly these overlay networks, creating it if needed, and return its
        path. Raises OSError.

        Return None if there are no networks and the proxy's directory doesn't exist.
        """
        wanted = tuple(attachments)
        if not wanted and not self._folder.exists():
            return None
        if self._present != wanted or not namespaces.is_namespace(self._namespace):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self._folder / OWNER_FILE).write_text(str(self._owner))
            namespaces.make(self._namespace)
            self._file.write_bytes(encode(wanted))
            reconciler.set_networks(self._member(wanted), str(self._namespace))
            self._present = wanted
        return self._namespace

    def _known(self) -> tuple[Attachment, ...]:
        try:
            known: tuple[Attachment, ...] = _decode(self._file.read_bytes())
        except OSError, msgspec.DecodeError:
            return ()
        return known

    def _member(self, attachments: Sequence[Attachment]) -> OverlayMember:
        """Return the veth interfaces that the ingress proxy needs on these overlay networks. Each is named after its network,
        so names stay stable as networks come and go.
        """
        interfaces = tuple(
            Veth(plug.endpoint, plug.network, f"net{hashlib.sha256(plug.network.encode()).hexdigest()[:10]}", plug.addresses)
            for plug in veths_of(_NAME, attachments)
        )
        return OverlayMember(_ID, _NAME, interfaces, "", lambda: namespaces.is_namespace(self._namespace), uses_vips=False)
