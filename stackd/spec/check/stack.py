"""Runs all semantic checks on a stack and its services."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping

from stackd.spec import templating
from stackd.spec.check.dependencies import check_dependencies
from stackd.spec.check.jobs import check_jobs
from stackd.spec.check.ports import check_ports
from stackd.spec.check.ready import check_ready
from stackd.spec.check.rehearsal import check_rehearsal
from stackd.spec.check.routes import check_routes
from stackd.spec.check.service import check_service
from stackd.spec.check.template import check_template
from stackd.spec.check.text_numbers import check_text_numbers
from stackd.spec.check.volumes import check_volumes
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import FileObjectDocument, PoolDocument, StackDocument, VolumeDocument
from stackd.spec.names import Named, file_object_name, network_name, scoped
from stackd.spec.syntax import shorthand


def check(document: StackDocument, stack: str, problems: PathProblems, suffix: str = "") -> None:
    """Report conflicts within and between the services of the stack named `stack`, which ends in the environment's `suffix`."""
    if not document.services and not problems.form_is_wrong:
        _report_no_services(document, problems)
    for service in document.services.values():
        _check_scoped_name(stack, service.name, document.services, suffix, problems)
        check_service(service, problems)
        check_ready(service, problems)
    check_ports(document.services.values(), problems)
    check_routes(document.services.values(), problems)
    check_volumes(document, problems)
    check_text_numbers(document, problems)
    check_dependencies(document, problems)
    check_jobs(document, problems)
    check_rehearsal(document, problems)
    sections: tuple[tuple[str, Mapping[str, Named]], ...] = (
        ("networks", document.networks),
        ("configs", document.configs),
        ("secrets", document.secrets),
    )
    for section, items in sections:
        _check_names(stack, section, items, problems)
    for key, network in document.networks.items():
        for index, pool in enumerate(network.ipam.config):
            _check_pool(f"networks.{key}.ipam.config.{index}", pool, problems)
    for key, volume in document.volumes.items():
        _check_volume(f"volumes.{key}", volume, problems)
    for section, objects in (("configs", document.configs), ("secrets", document.secrets)):
        for key, item in objects.items():
            _check_template_driver(f"{section}.{key}", item, problems)


def _report_no_services(document: StackDocument, problems: PathProblems) -> None:
    message = "the stack has no services"
    hint = "add a service, such as services: {web: {image: nginx}}; to remove the stack, delete its file"
    if document.networks:
        hint += "; declare networks that belong to no stack in the cluster file"
    if document.inactive:
        message = "no service has an active profile"
        hint = "add a profile to COMPOSE_PROFILES, or add a service without profiles"
    problems.key_error("spec.services.missing", message, "services", hint)


def _check_scoped_name(stack: str, service: str, services: Iterable[str], suffix: str, problems: PathProblems) -> None:
    name = scoped(stack, service)
    if stack and len(name) > shorthand.MAX_NAME:
        message = f'the full service name "{name}" is longer than {shorthand.MAX_NAME} characters'
        problems.key_error("spec.name.bad", message, f"services.{service}", _shorter_name_hint(stack, services, suffix))


def _shorter_name_hint(stack: str, services: Iterable[str], suffix: str) -> str:
    """Propose a stack name that leaves room for the environment's suffix and for every service."""
    room = shorthand.MAX_NAME - len(scoped(stack, max(services, key=len))) + len(stack) - len(suffix)
    if room < 1:
        return f"give the services names of at most {shorthand.MAX_NAME - len(stack) - 1} characters"
    name = stack[:room].rstrip("-_")
    return f"shorten the stack's name: write `name: {name}` at the top of the file, or pass `-p {name}`"


def _check_names(stack: str, section: str, items: Mapping[str, Named], problems: PathProblems) -> None:
    """Report two objects of the same kind that would have the same name in the cluster."""
    name_in_cluster = network_name if section == "networks" else file_object_name
    first: dict[str, str] = {}
    for key, item in items.items():
        other = first.setdefault(name_in_cluster(stack, key, item), key)
        if other != key:
            message = f"{section}.{key} and {section}.{other} have the same name in the cluster"
            problems.key_error(
                "spec.name.taken",
                message,
                f"{section}.{key}",
                "keep one of the two definitions, and reference that one everywhere",
            )


def _check_pool(path: str, pool: PoolDocument, problems: PathProblems) -> None:
    """Check that an IPAM pool's gateway and IP range are inside its subnet (semantics 27)."""
    try:
        subnet = ipaddress.ip_network(pool.subnet, strict=False) if pool.subnet else None
        gateway = ipaddress.ip_network(pool.gateway) if pool.gateway else None
        span = ipaddress.ip_network(pool.ip_range, strict=False) if pool.ip_range else None
    except ValueError:
        return  # already reported by the reader
    if subnet is None and (gateway or span):
        hint = "add a subnet, such as 10.1.0.0/16"
        problems.error("spec.network.pool", f"{path} sets a gateway or ip_range but no subnet", path, hint)
    for name, inner in (("gateway", gateway), ("ip_range", span)):
        if subnet is not None and inner is not None and not _is_within(inner, subnet):
            message = f"{path}.{name} is outside the subnet {subnet}"
            problems.error("spec.network.pool", message, f"{path}.{name}", "use an address inside the subnet")


_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _is_within(inner: _Network, outer: _Network) -> bool:
    return inner.version == outer.version and inner.network_address in outer and inner.broadcast_address in outer


def _check_volume(path: str, volume: VolumeDocument, problems: PathProblems) -> None:
    """Report invalid Go templates, such as a misspelled `{{.Task.Slot}}`, in a volume's name, labels and driver options
    (semantics 25).
    """
    check_template(volume.name, f"{path}.name", problems)
    for section, values in (("labels", volume.labels), ("driver_opts", volume.driver_opts)):
        for name, text in values.items():
            check_template(text, f"{path}.{section}.{name}", problems)


def _check_template_driver(path: str, item: FileObjectDocument, problems: PathProblems) -> None:
    if item.template_driver not in ("", templating.DRIVER):
        message = f'{path}: unknown template driver "{item.template_driver}"'
        at = f"{path}.template_driver"
        problems.error("spec.template.driver", message, at, f"use {templating.DRIVER}, the only supported driver")
