"""Lists what the files leave as choices for the site: its service, and its port. Names and usual ports only set the order."""

from __future__ import annotations

import re
from collections.abc import Iterable

from stackd.launch.application import Application, Service, words
from stackd.launch.lifecycle import is_meant_to_finish
from stackd.launch.proxies import configuration_of
from stackd.launch.written_files import has_code
from stackd.spec.routing.tiers import services_behind

SITE = "site"
PROXY_PORTS = frozenset({80, 443})

_USUAL_PORTS = (80, 8080, 8000, 3000, 5000, 4000)
_FRONT_NAMES = frozenset({"client", "frontend", "site", "web", "www"})
_COMMAND_PORT = re.compile(r"(?:0\.0\.0\.0:|--port[ =]| -p )([0-9]{2,5})\b")


def possible_sites(application: Application) -> list[Service]:
    """Return the services without a route that may serve HTTP, the likeliest first."""
    services = [
        service
        for service in application.services.values()
        if not (service.routed_ports or service.is_store or service.is_worker or is_meant_to_finish(service))
    ]
    services.sort(key=lambda service: _line_of(application, service))
    return sorted(services, key=lambda service: _signs_of_site(application, service), reverse=True)


def is_entrance(service: Service) -> bool:
    """Return True if a service publishes a port, and is the repository's own program or stands in front."""
    return _is_published(service) and bool(service.build or _is_front(service))


def site_choices(application: Application) -> list[Service]:
    """Return the services that the files don't rule out as the site, the likeliest first."""
    services = possible_sites(application)
    published = list(filter(_is_published, services))
    entrances = list(filter(is_entrance, services))
    lost_ports = {port.value.published for service in application.omitted for port in service.document.ports}
    if lost_ports.isdisjoint(PROXY_PORTS):  # once the service on port 80 or 443 is left out, the other ports say nothing
        if entrances:
            services = [service for service in services if is_entrance(service) or _is_rival(application, service, entrances)]
        elif published:
            services = [service for service in services if _is_published(service) or service.build or service.is_proxy]
    upstreams = _upstreams(application, services)
    return [service for service in services if service.name not in upstreams] or services


def behind_omitted_proxies(application: Application) -> list[str]:
    """Return the services to which a proxy that is left out has sent requests."""
    named = _upstreams(application, application.omitted)
    return [service.name for service in possible_sites(application) if service.name in named]


def _upstreams(application: Application, services: Iterable[Service]) -> set[str]:
    """Return the other hosts that the proxies among `services` name in their configuration."""
    named: set[str] = set()
    for proxy in services:
        if proxy.is_proxy:
            text = "\n".join(configuration_of(application, proxy).values())
            named |= set(re.findall(r"[\s/]([\w.-]+):[0-9]", text)) - {proxy.name}
    return named


def port_choices(service: Service) -> list[int]:
    """Return the ports on which a service may serve HTTP, the likeliest first."""
    at_port_80 = {port.value.target for port in service.written_ports if port.value.published == 80}
    published = set(service.published_ports or service.override_ports) - {443}
    if published & at_port_80:
        published &= at_port_80
    in_command = set(map(int, _COMMAND_PORT.findall(service.command)))
    declared = set(service.exposed_ports) - {443}
    if service.is_proxy and not declared and (service.laptop_build or not service.published_ports):
        declared = {80}  # the default of a web server's image
    settings = " ".join(filter(None, (service.command, *service.document.environment.values())))
    if published & in_command:
        ports = published & in_command
    elif published & declared or words(settings) & set(map(str, published)):
        ports = published
    else:  # nothing confirms the published ports, which may be those of a development server
        ports = published | in_command | declared
    stated = in_command or declared
    return _usual_first(ports & stated) + _usual_first(ports - stated)


def _usual_first(ports: set[int]) -> list[int]:
    return [port for port in _USUAL_PORTS if port in ports] + sorted(ports.difference(_USUAL_PORTS))


def _is_rival(application: Application, service: Service, entrances: list[Service]) -> bool:
    """Return True if a service may be the site, although others look more like it."""
    stack = application.loaded.document
    names = [entrance.name for entrance in entrances]
    if not _is_published(service):
        if any(entrance.is_proxy for entrance in entrances) or service.name in services_behind(names, stack):
            return False
        builds = [entrance.build for entrance in entrances]
        return service.build is not None and service.build not in builds
    if not any(_builds_program(application, entrance) or entrance.is_proxy for entrance in entrances):
        return True
    folders = [folder for folder in map(application.source_of, service.mounts) if folder is not None]
    runs_own_code = any(has_code(application, folder) for folder in folders)
    return runs_own_code or not services_behind([service.name], stack).isdisjoint(names)


def _builds_program(application: Application, service: Service) -> bool:
    """Return False for a ready-made image, also if a Dockerfile adds its configuration."""
    if service.build is None:
        return False
    return bool(service.image.command or service.image.entrypoint) or has_code(application, service.build.context)


def _is_published(service: Service) -> bool:
    return bool(service.published_ports or service.override_ports)


def _is_front(service: Service) -> bool:
    return service.is_proxy or any(port.value.published in PROXY_PORTS for port in service.written_ports)


def _signs_of_site(application: Application, service: Service) -> tuple[bool, ...]:
    """Return the signs that a service is the site. Each outweighs all later ones."""
    is_own = _builds_program(application, service)  # ready-made images beside a program are mostly tools
    return (
        _is_published(service) and _is_front(service),  # the laptop's browser reaches it first too
        _is_published(service) and is_own,
        bool(words(service.name) & _FRONT_NAMES),
        is_own and bool(service.image.inputs),  # a Dockerfile that copies nothing only installs a tool
        any(port in _USUAL_PORTS for port in port_choices(service)),
    )


def _line_of(application: Application, service: Service) -> int:
    position = application.loaded.sources.position(service.document.path)
    return position.line if position else 0
