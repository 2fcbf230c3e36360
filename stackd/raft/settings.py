"""Tuning parameters of a Raft member."""

from __future__ import annotations

from dataclasses import dataclass

from stackd.base.levels import FEATURE_LEVEL
from stackd.raft.wal import SEGMENT_BYTES


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Raft timeouts and limits. Times are in seconds on the node's clock."""

    heartbeat_seconds: float = 0.15
    """Heartbeat interval. Heartbeats are almost all the work of an idle cluster, and each one wakes every manager."""
    election_min_seconds: float = 0.5
    election_max_seconds: float = 1.0
    """Bounds of the random election timeout.

    A partitioned leader is replaced after about one timeout, and a crashed leader immediately. The minimum covers several slow
    syncs, and pysyncobj requires it to exceed three heartbeats.
    """
    hung_loop_seconds: float = 15.0
    """Time for which a leader's event loop may hang before it steps down. Its agents give up on it after the same time."""
    snapshot_entries: int = 10_000
    """Number of entries between snapshots. A restart replays at most about twice as many, in well under a second."""
    min_snapshot_bytes: int = 2 * 1024 * 1024
    snapshot_bytes: int = 16 * 1024 * 1024
    """Bounds of the log growth in bytes that also triggers a snapshot.

    Between them, a snapshot is due once the log is as large as the previous snapshot. So the log, which is also in memory,
    stays in proportion to the state, and snapshots write no more than the log does.
    """
    snapshot_retry_entries: int = 1_000
    """Number of entries to wait after a failed snapshot, so that a full disk is not retried on every entry."""
    kept_entries: int = 5_000
    """Number of Raft entries that stay in memory although a snapshot covers them, so that a briefly disconnected follower can
    catch up without a snapshot. A cluster's only member keeps none.
    """
    batch_bytes: int = 4 * 1024 * 1024
    """Maximum size of the proposals written and synced as one batch. This bounds the latency of the last proposal."""
    waiting_proposals: int = 4_096
    """Maximum number of pending proposals. More are rejected, because the disk or network is not keeping up."""
    segment_bytes: int = SEGMENT_BYTES
    feature_level: int = FEATURE_LEVEL
    """Highest version of the replicated data format that this member can read."""


DEFAULT_SETTINGS = Settings()
