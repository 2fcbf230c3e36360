"""The Prometheus metrics of HTTP routes. Only the leader has values, which cover all ingress nodes."""

from __future__ import annotations

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric

from stackd.ingress.traffic import STATUS_CLASSES
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.views.routes.traffic import latency_buckets


def route_metrics(activity: IngressActivity) -> list[Metric]:
    """Return the number of responses and their latency for each route that has had a request."""
    responses = CounterMetricFamily("stackd_route_responses", "Responses by route and status class.", labels=["route", "code"])
    latency = HistogramMetricFamily("stackd_route_seconds", "Time until the headers of a response, by route.", labels=["route"])
    for name, series in sorted(activity.routes.items()):
        by_class = dict(zip(STATUS_CLASSES, series.total, strict=False))
        for code, number in by_class.items():
            responses.add_metric([name, code], number)
        buckets = [(str(bound), number) for bound, number in latency_buckets(series.total)]
        latency.add_metric([name], [*buckets, ("+Inf", sum(by_class.values()))], sum_value=None)
    return [responses, latency]
