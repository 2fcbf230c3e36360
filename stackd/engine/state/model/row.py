"""The union of the records that have a table."""

from __future__ import annotations

from stackd.engine.state.model.builds import Build
from stackd.engine.state.model.cluster import CertificateAuthority, Cluster, Node, User
from stackd.engine.state.model.containers import ReplicaContainers
from stackd.engine.state.model.data_writers import DataWriters
from stackd.engine.state.model.events import AuditEntry, AuditQueue, Event
from stackd.engine.state.model.files import Blob, Config, Secret
from stackd.engine.state.model.hostnames import ReplicaHostname
from stackd.engine.state.model.ingress import Certificate, CertificateOrder
from stackd.engine.state.model.manifest import Manifest
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.model.networks import AttachedContainer, Network
from stackd.engine.state.model.outcomes import ServiceOutcome
from stackd.engine.state.model.promotion_candidates import Candidate
from stackd.engine.state.model.releases import Release
from stackd.engine.state.model.services import Service, SpecRow, Stack, Task
from stackd.engine.state.model.sign_ins import SignIn
from stackd.engine.state.model.sources import Revision, Source
from stackd.engine.state.status import Endpoint, NetworkStatus, NodeStatus, Rollout, SourceStatus, TaskStatus, Volume

Row = (
    Cluster
    | Node
    | NodeStatus
    | Stack
    | Service
    | SpecRow
    | Blob
    | Task
    | TaskStatus
    | Rollout
    | Source
    | SourceStatus
    | Revision
    | Event
    | Network
    | NetworkStatus
    | Endpoint
    | Config
    | Secret
    | CertificateAuthority
    | User
    | Volume
    | Manifest
    | AttachedContainer
    | Certificate
    | CertificateOrder
    | AuditEntry
    | AuditQueue
    | ServiceOutcome
    | SignIn
    | Candidate
    | Release
    | Build
    | DataWriters
    | ReplicaContainers
    | ReplicaHostname
    | Mirror
)
"""Union of all stored record types."""
