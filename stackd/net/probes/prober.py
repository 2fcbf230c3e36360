"""Runs the rounds of probes between this node and its peers."""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass

from msgspec.structs import replace

from stackd.engine.state.values import PathReport
from stackd.engine.state.values.tunnel_stage import TUNNEL_PATH, TunnelStage
from stackd.net.constants import MESH_DEVICE
from stackd.net.overlay.path_mtu import PathMtuCache
from stackd.net.overlay.wireguard_config import tunnel_address
from stackd.net.probes.channels import MeshChannel, TunnelChannel
from stackd.net.probes.paths import ENCRYPTED, MESH, OVERLAY, PATH_NAMES, ProbePeers
from stackd.net.probes.sizes import SizeProbe, SizeTracker
from stackd.net.probes.tracker import ROUND_SECONDS, PathTracker
from stackd.util.reconciler import ReconcilerThread

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _ProbedPath:
    here: str
    channel: MeshChannel | TunnelChannel
    tracker: PathTracker
    sizes: SizeTracker

    @property
    def report(self) -> PathReport | None:
        if (report := self.tracker.report) is None:
            return None
        return replace(report, narrow=tuple(sender for sender in self.sizes.narrow if sender.host not in report.silent))


class Prober:
    """Probes the paths to this node's peers in a background thread, which calls `on_change` when `reports` have changed.

    Overlay networks are always probed. Encrypted networks and the routing mesh are probed while the node has their devices.
    """

    def __init__(self, on_change: Callable[[], None], round_seconds: float = ROUND_SECONDS) -> None:
        self.reports: tuple[PathReport, ...] = ()
        self.heard: frozenset[str] = frozenset()
        """The peers from which a probe arrived in the last round."""
        self._on_change = on_change
        self._round_seconds = round_seconds
        self._peers = ProbePeers()
        self._paths: dict[str, _ProbedPath] = {}
        self._errors: dict[str, str] = {}
        self._measurements = PathMtuCache()
        self._path_mtus: dict[str, int] = {}
        self._next_round_at = 0.0
        self._thread = ReconcilerThread[ProbePeers]("probes", self._run_round, self._seconds_until_round)

    def start(self) -> None:
        self._thread.start()

    def set_peers(self, peers: ProbePeers) -> None:
        """Set the nodes with which probes are exchanged from the next round on, without blocking."""
        self._thread.submit(peers)

    def close(self) -> None:
        """Stop probing, and release the devices for probes."""
        self._thread.close()
        for path in list(self._paths):
            self._stop(path)

    def _seconds_until_round(self) -> float | None:
        return max(0.0, self._next_round_at - time.monotonic()) if self._peers.hosts or self._paths else None

    def _run_round(self, _is_requested: bool) -> None:
        self._peers = [self._peers, *self._thread.drain()][-1]
        if time.monotonic() < self._next_round_at:
            return
        self._next_round_at = time.monotonic() + self._round_seconds
        self._path_mtus = {}
        heard: set[str] = set()
        for path in PATH_NAMES:
            try:
                heard.update(self._probe(path))
            except OSError as error:
                self._stop(path)
                if self._errors.get(path) != str(error):
                    self._errors[path] = str(error)
                    log.info("cannot probe the path to other nodes: path=%s error=%s", path, error)
        self.heard = frozenset(heard)
        reports = tuple(filter(None, (self._paths[path].report for path in sorted(self._paths))))
        if reports != self.reports:
            self.reports = reports
            self._on_change()

    def _probe(self, path: str) -> Collection[str]:
        here, hosts = self._peers.here, self._peers.hosts
        is_used = bool(hosts) and _has_path(path, self._peers)
        if path in self._paths and not (is_used and self._paths[path].here == here):
            self._stop(path)
        if is_used:
            if path not in self._paths:
                self._paths[path] = _ProbedPath(here, self._open_channel(path), PathTracker(path), SizeTracker(here))
            probed = self._paths[path]
            heard = probed.channel.exchange(here, hosts)
            arrived = self._exchange_sizes(path, probed)
            probed.tracker.record_round(hosts, heard, {probe.host: probe.round for probe in arrived})
            return heard
        return ()

    def _exchange_sizes(self, path: str, probed: _ProbedPath) -> list[SizeProbe]:
        """Send this round's size probes, and return those that have arrived. The mesh's packets are no larger than these."""
        if path not in (OVERLAY, ENCRYPTED) or not isinstance(probed.channel, TunnelChannel):
            return []
        arrived = probed.channel.sizes.receive()
        probed.sizes.record_round(self._peers.hosts, arrived)
        for host in self._peers.hosts:
            for probe in probed.sizes.probes_for(host, self._path_mtu):
                packet_bytes = self._peers.packet_bytes(path, probe.size) if probe.size else 0
                probed.channel.sizes.send(host, probe, packet_bytes)
        return arrived

    def _path_mtu(self, host: str) -> int:
        """Return the MTU towards a peer as the networks would measure it. All peers are looked up once in a round."""
        if not self._path_mtus:
            self._measurements.limit = self._peers.path_mtu
            self._path_mtus = self._measurements.path_mtus({self._peers.endpoint(peer) for peer in self._peers.hosts})
        return self._path_mtus[self._peers.endpoint(host)]

    def _open_channel(self, path: str) -> MeshChannel | TunnelChannel:
        if path == MESH:
            return MeshChannel(path)
        return TunnelChannel(path, self._peers.here, lambda host: self._peers.destination(path, host))

    def _stop(self, path: str) -> None:
        if probed := self._paths.pop(path, None):
            probed.channel.close()


def _has_path(path: str, peers: ProbePeers) -> bool:
    """Return True if this host has the device that a path needs. The tunnel is probed by itself only while it is checked."""
    if path == TUNNEL_PATH:
        return peers.tunnel_stage is TunnelStage.CHECKING
    try:
        if path == MESH:
            socket.if_nametoindex(MESH_DEVICE)
        elif path != OVERLAY:
            with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as trial:
                trial.bind((tunnel_address(peers.here), 0))
    except OSError:
        return False
    return True
