"""The Prometheus metrics of mirrors."""

from __future__ import annotations

from prometheus_client.core import GaugeMetricFamily

from stackd.api.views import MirrorState
from stackd.engine.state.view import View
from stackd.manager.views.mirrors.listing import mirror_views

_STATES = [state for state in MirrorState if state is not MirrorState.ENDED]


def mirror_metrics(view: View) -> list[GaugeMetricFamily]:
    """Return the state, progress and usage of each mirror, which is labelled with the first of its volumes."""
    labels = ["stack", "volume"]
    states = GaugeMetricFamily("stackd_mirror_state", "1 for a mirror's present state, else 0.", labels=[*labels, "state"])
    synced = GaugeMetricFamily("stackd_mirror_synced_ratio", "Progress of the second copy's catching up.", labels=labels)
    size = GaugeMetricFamily("stackd_mirror_size_bytes", "Size of a mirror.", labels=labels)
    used = GaugeMetricFamily("stackd_mirror_used_bytes", "Space in use in a mirror.", labels=labels)
    for mirror in mirror_views(view):
        if mirror.state == MirrorState.ENDED:
            continue
        values = [mirror.stack, min(mirror.volumes, default=mirror.id)]
        for state in _STATES:
            states.add_metric([*values, state.value], int(mirror.state == state))
        synced.add_metric(values, mirror.synced_percent / 100)
        size.add_metric(values, mirror.size_bytes)
        used.add_metric(values, mirror.used_bytes)
    return [states, synced, size, used]
