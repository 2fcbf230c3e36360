"""The fields of a service that only a leader of stackd 1.6 reads. Delete this module with the next release."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.model import Service


def with_previous_release_flags(service: Service) -> Service:
    """Return a service whose proxy labels and drain order 1.6 reads as this release does."""
    return replace(service, reads_label_rules=True, orders_routers=True, knows_drain_order=True)
