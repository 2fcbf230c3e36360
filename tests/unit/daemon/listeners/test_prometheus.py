"""The gauges of `/metrics`."""

from stackd.base.time import MINUTE
from stackd.daemon.listeners import prometheus
from stackd.daemon.listeners.prometheus import Gauges, gather_backups
from tests.support.builders.engine import ToyCluster


def test_backup_age_is_exported_in_seconds_by_volume_and_node(monkeypatch):
    monkeypatch.setattr(prometheus, "backup_ages", lambda _view, _now: {("shop_data", "host1"): 2 * MINUTE})
    cluster, gauges = ToyCluster(), Gauges()
    gather_backups(cluster.view, cluster.now, gauges)
    samples = [(sample.name, sample.labels, sample.value) for family in gauges.families for sample in family.samples]
    assert ("stackd_backup_age_seconds", {"volume": "shop_data", "node": "host1"}, 120) in samples
