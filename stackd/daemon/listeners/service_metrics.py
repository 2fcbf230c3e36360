"""The Prometheus metrics of services. Only the leader has their resource usage, which covers all nodes."""

from __future__ import annotations

import asyncio

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.slots import is_live, is_lost
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.view import View
from stackd.manager.usage.monitor import UsageMonitor
from stackd.manager.views.replica_counts import desired_task_count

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
    for service_id, totals in monitor.services.items():
        if (service := view.services.get(service_id)) is None or service.one_off is not None:
            continue
        labels = (service.stack, service.name)
        restarts.add_metric(labels, totals.restarts)
        if totals.memory_bytes is not None:
            cpu.add_metric(labels, totals.cpu_seconds)
            memory.add_metric(labels, totals.memory_bytes)
            received.add_metric(labels, totals.received_bytes)
            sent.add_metric(labels, totals.sent_bytes)
    return [cpu, memory, received, sent, restarts]


async def replica_metrics(view: View) -> list[Metric]:
    """Return the serving and desired replicas of each service that isn't a job, yielding to the event loop between them."""
    serving = GaugeMetricFamily("stackd_service_replicas_serving", "Replicas that have a ready task.", labels=_LABELS)
    desired = GaugeMetricFamily("stackd_service_replicas_desired", "Replicas that a service should have.", labels=_LABELS)
    for service in [one for one in view.services.values() if not one.iteration and not one.removing]:
        tasks = (task for task in view.each_task_of_service(service.id) if is_live(task) and not task.is_canary)
        ready = {slot_key(task) for task in tasks if is_running_and_healthy(view, task) and not is_lost(view, task)}
        serving.add_metric((service.stack, service.name), len(ready))
        desired.add_metric((service.stack, service.name), desired_task_count(view, service))
        await asyncio.sleep(0)
    return [serving, desired]
