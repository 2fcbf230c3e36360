"""The Prometheus metrics of services' resource usage. Only the leader has values, which cover all nodes."""

from __future__ import annotations

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from stackd.engine.state.view import View
from stackd.manager.usage.monitor import UsageMonitor

_LABELS = ("stack", "service")


def service_metrics(view: View, monitor: UsageMonitor) -> list[Metric]:
    """Return the CPU time, memory, network traffic and restarts of each service. A service whose tasks can't be measured has
    only its restarts. One-off commands are left out, because each would add new series.
    """
    cpu = CounterMetricFamily("stackd_service_cpu_seconds", "CPU time that a service's tasks have used.", labels=_LABELS)
    memory = GaugeMetricFamily("stackd_service_memory_bytes", "Memory that a service's running tasks use.", labels=_LABELS)
    received = CounterMetricFamily("stackd_service_network_receive_bytes", "Bytes that a service received.", labels=_LABELS)
    sent = CounterMetricFamily("stackd_service_network_transmit_bytes", "Bytes that a service sent.", labels=_LABELS)
    restarts = CounterMetricFamily("stackd_service_restarts", "Tasks that the restart policy has replaced.", labels=_LABELS)
    for service_id, history in monitor.services.items():
        if (service := view.services.get(service_id)) is None or service.one_off is not None:
            continue
        labels, totals = (service.stack, service.name), history.totals
        restarts.add_metric(labels, totals.restarts)
        if totals.memory_bytes is not None:
            cpu.add_metric(labels, totals.cpu_seconds)
            memory.add_metric(labels, totals.memory_bytes)
            received.add_metric(labels, totals.received_bytes)
            sent.add_metric(labels, totals.sent_bytes)
    return [cpu, memory, received, sent, restarts]
