"""The reports about the identity of data and hosts that the engine accepts."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values.data_identity import AgentHost, FoundCopy, TargetSurvey, UpkeepFailure


class ReportCopies(Record):
    """Report of the volumes on a node's disk. It says nothing about a volume that it doesn't name."""

    node_id: NodeId
    found: tuple[FoundCopy, ...]


class ReportSurvey(Record):
    """Report of what a backup target holds of other clusters."""

    survey: TargetSurvey


class ReportFork(Record):
    """Report that a clone of the whole cluster also backs up a copy's lineage, so that the copy needs a new one. An empty
    `name` stands for the cluster state.
    """

    name: str
    node_id: NodeId


class ReportDuplicates(Record):
    """Report of the hosts that are refused because another live host has their node identity."""

    node_id: NodeId
    hosts: tuple[AgentHost, ...]


class ReportClusterRestore(Record):
    """Report that the state was restored from a backup, so that it may be older than the data on the nodes."""


class ReportMissingVolume(Record):
    """Report that an awaited volume can't be restored, or that its service's version of the time `absent_at` has no backup."""

    name: str
    error: str = ""
    absent_at: Instant = Instant(0)


class ReportUpkeep(Record):
    """Report of work on a backup target, which succeeded if `result` has no error. Pointers name the backups `pointed_to`."""

    result: UpkeepFailure
    pointed_to: tuple[VolumeBackup, ...] = ()


DataReport = (
    ReportUpkeep | ReportMissingVolume | ReportCopies | ReportSurvey | ReportFork | ReportDuplicates | ReportClusterRestore
)
