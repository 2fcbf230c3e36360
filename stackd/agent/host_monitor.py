"""Watches the host's firewall, its routes and the paths to other nodes, and adds the results to the node's description."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec

from stackd.engine.state.nodes.host_routes import routes_feature
from stackd.engine.state.values import NodeDescription, NodeWarning
from stackd.net.firewall.commands import Firewall
from stackd.net.firewall.reconciler import FirewallReconciler, HostRuleset
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.kernel.link_cache import LinkCache
from stackd.net.probes.paths import PROBES_FEATURE, ProbePeers
from stackd.net.probes.prober import Prober
from stackd.util.reconciler import ReconcilerThread

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 2.0
"""Interval at which the host's firewall and routes are checked for changes."""


@dataclass(frozen=True, slots=True)
class _HostState:
    """The result of one check of the host's routes and firewall. `chains` counts the firewall's base chains: if the count
    changes because the firewall was flushed, the executor must check its own rules again too.
    """

    routes: str = ""
    firewall: Firewall = field(default_factory=Firewall)
    warnings: tuple[NodeWarning, ...] = ()
    chains: int = 0


class HostMonitor:
    """Keeps stackd's rules in the host's firewall, probes the paths to other nodes, and collects the results for the node's
    reports to the managers. `more_warnings` returns the daemon's own warnings about this node.
    """

    def __init__(self, *, uses_docker: bool, more_warnings: Callable[[], Iterable[NodeWarning]] = tuple) -> None:
        self.repair_count = 0
        """Number of times that stackd's rules in the firewall were restored or moved after a change by another program."""
        self.peers = ProbePeers()
        self._uses_docker = uses_docker
        self._more_warnings = more_warnings
        self._firewall = FirewallReconciler()
        self._state = _HostState()
        self._interfaces = LinkCache(HostInterfaces.read)
        self._judged: tuple[HostInterfaces, HostRuleset] | None = None
        self._findings = _HostState()
        """The results for the `_judged` interfaces and rules, including the warnings that may not last."""
        self._notify: Callable[[], object] = lambda: None
        self._prober = Prober(self._changed)
        self._thread = ReconcilerThread[None]("host", lambda _is_requested: self._check(), lambda: CHECK_INTERVAL_SECONDS)

    async def start(self, on_change: Callable[[], None]) -> None:
        """Check the host once, and go on in the background. `on_change` is called in the event loop after each change."""
        self._thread.start()
        await asyncio.wrap_future(self._thread.barrier())
        self.repair_count = 0
        self._notify = partial(asyncio.get_running_loop().call_soon_threadsafe, on_change)
        self._prober.start()

    def set_peers(self, peers: ProbePeers) -> None:
        """Set the nodes with which this node exchanges probes."""
        self.peers = peers
        self._prober.set_peers(peers)

    @property
    def heard(self) -> frozenset[str]:
        """Return the addresses of the peers whose probes are arriving."""
        return self._prober.heard

    def add_results(self, description: NodeDescription) -> NodeDescription:
        """Add the host's routes, firewall and warnings, and the results of the probes, to a node description."""
        state = self._state
        return msgspec.structs.replace(
            description,
            features=(*description.features, PROBES_FEATURE, *filter(None, [state.routes])),
            warnings=(*description.warnings, *state.warnings),
            paths=self._prober.reports,
            firewall=state.firewall.name,
            firewall_chain=state.firewall.chain,
        )

    async def close(self) -> None:
        """Stop watching and probing. The firewall rules stay, as the tasks do."""
        await asyncio.to_thread(self._thread.close)
        await asyncio.to_thread(self._prober.close)
        self._interfaces.close()

    def _check(self) -> None:
        host = self._interfaces.get()
        self.repair_count += self._firewall.sync(host, uses_docker=self._uses_docker)
        ruleset = self._firewall.ruleset
        before = self._findings.warnings
        if (host, ruleset) != self._judged:
            dropped = tuple(ruleset.warnings(host, uses_docker=self._uses_docker))
            self._findings = _HostState(routes_feature(host.site_routes), ruleset.firewall, dropped, len(ruleset.base_chains))
            self._judged = host, ruleset
        lasting = (one for one in self._findings.warnings if one in before)  # a firewall that is loading drops packets briefly
        warnings = (*lasting, *self._more_warnings())
        state = replace(self._findings, warnings=warnings)
        for warning in set(warnings) - set(self._state.warnings):
            log.warning("%s: cause=%s", warning.effect, warning.cause)
        if state != self._state:
            self._state = state
            self._changed()

    def _changed(self) -> None:
        self._notify()
