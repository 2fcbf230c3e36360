"""The gauges of `/metrics`."""

from stackd.base.time import MINUTE
from stackd.daemon.listeners import prometheus
from stackd.daemon.listeners.mirror_metrics import mirror_metrics
from stackd.daemon.listeners.prometheus import Gauges, gather_backups
from tests.support.builders.engine import ToyCluster
from tests.support.builders.mirror_files import a_mirrored_shop


def test_backup_age_is_exported_in_seconds_by_volume_and_node(monkeypatch):
    monkeypatch.setattr(prometheus, "backup_ages", lambda _view, _now: {("shop_data", "host1"): 2 * MINUTE})
    cluster, gauges = ToyCluster(), Gauges()
    gather_backups(cluster.view, cluster.now, gauges)
    samples = [(sample.name, sample.labels, sample.value) for family in gauges.families for sample in family.samples]
    assert ("stackd_backup_age_seconds", {"volume": "shop_data", "node": "host1"}, 120) in samples


def test_a_mirror_has_a_series_for_each_state_of_which_one_is_set():
    cluster = a_mirrored_shop()

    def values(name):
        samples = (sample for family in mirror_metrics(cluster.view) for sample in family.samples)
        return {tuple(sample.labels.values()): sample.value for sample in samples if sample.name == name and sample.value}

    assert values("stackd_mirror_state") == {("shop", "shop_data", "whole"): 1}
    assert values("stackd_mirror_size_bytes") == {("shop", "shop_data"): 1 << 30}
    cluster.lose(2)
    cluster.rounds(10)
    assert values("stackd_mirror_state") == {("shop", "shop_data", "alone"): 1}
    assert values("stackd_mirror_synced_ratio") == {}
