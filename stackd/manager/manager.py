"""Wiring of all the components that run on a manager node.

The caller opens the log first and closes it last, exposes the handlers to nodes and clients, and may add controllers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from stackd.base.ids import Entropy, NodeId
from stackd.base.time import Duration, SteadyClock
from stackd.engine.state.model import Certificate, CertificateAuthority, Cluster, Node, Service
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store
from stackd.engine.state.view import View
from stackd.images.logins import RegistryLogin
from stackd.manager.auth.authorization import Access
from stackd.manager.auth.autolock import Autolock, KeyFile
from stackd.manager.auth.issuer import Issuer
from stackd.manager.auth.root_rotation import RootRotation
from stackd.manager.cluster.backup_scheduler import ClusterBackups
from stackd.manager.cluster.handlers import ClusterControl
from stackd.manager.cluster.join import Joiners
from stackd.manager.cluster.role_manager import MEMBERS_SECONDS, RoleManager
from stackd.manager.cluster.state_backup import Backups
from stackd.manager.core.controller import Controller
from stackd.manager.core.peers import Managers
from stackd.manager.core.writer import Meter, Writer
from stackd.manager.dispatcher.dispatcher import HEARTBEAT
from stackd.manager.dispatcher.session import AgentSession
from stackd.manager.images.registry_logins import login_for
from stackd.manager.ingress.acme_orders import Claims
from stackd.manager.ingress.certificates import LOOK_SECONDS as CERTIFICATES_SECONDS
from stackd.manager.ingress.certificates import NameCertificates
from stackd.manager.leader import LeaderRole
from stackd.manager.notify.sender import LOOK_SECONDS, NEWSWORTHY, Telling
from stackd.manager.sources.handlers import opened_credentials
from stackd.manager.volumes.auto_restore import LostVolumes
from stackd.manager.volumes.backup_scheduler import BackupSchedule
from stackd.manager.volumes.backups import VolumeBackups
from stackd.raft import consensus
from stackd.security.keys import Purpose, RootKey


@dataclass(frozen=True, slots=True, kw_only=True)
class Foundation:
    """A manager's dependencies: its identity, the restored store, Raft, the cluster key and the node's key file."""

    node_id: NodeId
    cluster_id: str
    store: Store
    consensus: consensus.Cluster
    cluster_key: RootKey
    key_file: KeyFile


class Manager:
    """A manager's components, started by `run`. `controllers` run on the leader in addition to the built-in ones."""

    def __init__(
        self,
        foundation: Foundation,
        clock: SteadyClock,
        entropy: Entropy,
        *,
        controllers: Sequence[Controller] = (),
        heartbeat: Duration = HEARTBEAT,
        meter: Meter | None = None,
    ) -> None:
        self.consensus = members = foundation.consensus
        key = self._key = foundation.cluster_key
        sealer = key.sealer(Purpose.AUTHORITY)
        self.managers = Managers(foundation.node_id, members)
        self.writer = writer = Writer(
            foundation.store,
            members,
            clock,
            entropy,
            meter=meter,
            cluster_id=foundation.cluster_id,
            follows=lambda: self.managers.follows,
        )
        self.issuer = Issuer(lambda: writer.view.authority, sealer, clock)
        self.access = Access(self._view)
        self.joiners = Joiners(self._view, writer.submit, self.issuer, self.managers)
        self.autolock = Autolock(self._view, sealer, foundation.key_file, lambda: members.log_end)
        states = Backups(writer, members, key.sealer(Purpose.BACKUP), foundation.key_file.copy)
        self.cluster = ClusterControl(
            writer=writer,
            consensus=members,
            managers=self.managers,
            issuer=self.issuer,
            unlock_keys=self.autolock,
            cluster_key=lambda: key.material,
            backups=states,
        )
        backups = VolumeBackups(self._view, writer.execute, key, self._session)
        claims = Claims(self._view, writer.submit, key, clock, self._settled, lambda: writer.applied.index)
        roles = RoleManager(self._view, writer.submit, members, self.managers)
        rotation = RootRotation(self._view, writer.submit, self.issuer)
        certificates = NameCertificates(self._view, writer.submit, key, clock, claims)
        controllers = (
            Controller("roles", roles.look, (Node, NodeStatus), MEMBERS_SECONDS),
            Controller("root-rotation", rotation.look, (CertificateAuthority, Node, NodeStatus)),
            Controller("certificates", certificates.look, (Certificate, Cluster, Node, Service), CERTIFICATES_SECONDS),
            Controller("notifications", Telling(writer, key, clock).look, NEWSWORTHY, LOOK_SECONDS),
            claims.controller,
            claims.renewal_controller,
            BackupSchedule(writer, backups, clock).controller,
            LostVolumes(writer, backups, clock).controller,
            ClusterBackups(writer, states, backups, clock).controller,
            *controllers,
        )
        self.role = LeaderRole(
            writer,
            members,
            key.open_blob,
            lambda: self.managers.leader_address,
            heartbeat,
            controllers,
            clock.now,
            meter.controller_failed if meter is not None else lambda _name: None,
        )
        writer.listen(self.access.notice)
        writer.listen(self.autolock.notice)

    def hook_secret(self, source: str) -> str:
        """Return a source's webhook secret, or "" if it has none. Raises as `unseal_credentials` does."""
        row = self.writer.view.sources.get(source)
        return opened_credentials(row, self._key).hook if row is not None else ""

    def login_for(self, image: str) -> RegistryLogin | None:
        """Return the cluster's login for an image's registry, or None. Raises as `unseal_login` does."""
        return login_for(self.writer.view, image, self._key.open_blob)

    def _settled(self) -> float:
        return dispatcher.drainer.settled() if (dispatcher := self.role.dispatcher) is not None else -1

    def _session(self, node_id: NodeId) -> AgentSession:
        return self.role.session(node_id)

    def _view(self) -> View:
        return self.writer.view

    async def run(self) -> None:
        """Apply the log, and act as the leader whenever elected, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.writer.run(), name="writer")
            group.create_task(self.role.run(), name="leader's role")
