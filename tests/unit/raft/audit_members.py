"""Parametrizes each pysyncobj audit scenario over stock and hardened members."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.unit.raft.audit_cluster import Cluster
from tests.unit.raft.audit_ours import HardenedCluster
from tests.unit.raft.audit_stock import StockCluster

NewCluster = Callable[..., Cluster]

both = pytest.mark.parametrize("new_cluster", [StockCluster, HardenedCluster], ids=["stock", "ours"])
