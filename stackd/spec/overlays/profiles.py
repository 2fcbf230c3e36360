"""Compose profiles: services that are deployed only when one of their profiles is active."""

from __future__ import annotations

from collections.abc import Iterable, Set

from msgspec.structs import replace

from stackd.spec.document import ServiceDocument, StackDocument

ALL = "*"
"""The wildcard that activates all profiles."""


def with_profiles(document: StackDocument, active: Set[str]) -> StackDocument:
    """Remove the services that have no active profile. Services without profiles are always kept."""
    services = {name: service for name, service in document.services.items() if _is_active(service, active)}
    inactive = frozenset(document.services.keys() - services.keys())
    if not inactive:
        return document
    files = _files_of(document.services.values()) - _files_of(services.values())
    dropped = tuple(document.services[name] for name in sorted(inactive))
    return replace(document, services=services, inactive=inactive, inactive_services=dropped, inactive_files=files)


def _files_of(services: Iterable[ServiceDocument]) -> frozenset[tuple[str, str]]:
    return frozenset(
        (section, item.value.source) for one in services for section in ("configs", "secrets") for item in getattr(one, section)
    )


def _is_active(service: ServiceDocument, active: Set[str]) -> bool:
    return not service.profiles or ALL in active or not active.isdisjoint(service.profiles)
