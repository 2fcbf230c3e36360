"""Networks, configs and secrets in Docker's JSON format."""

from __future__ import annotations

import base64
from functools import partial

import msgspec

from stackd.base.records import pairs
from stackd.docker_api.fields import common_fields, format_time, with_stack
from stackd.docker_api.filters import Filters
from stackd.docker_api.ingress_network import ingress_network, ingress_user, is_ingress
from stackd.docker_api.request import DockerApiRequest, find_one
from stackd.engine.admit.references import is_available
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Config, Network, Secret
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body, omit_empty
from stackd.spec.stack import ExternalKind
from stackd.spec.stack.redact import redact_options

VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"

SWARM = "swarm"
"""Docker's scope name for cluster networks."""

_YES = ("true", "1")
_FILTER_VALUES = {"type": ("custom", "builtin"), "dangling": (*_YES, "false", "0")}
"""The valid values of the `docker network ls` filters that accept only a fixed set."""


def _all_networks(view: View) -> list[Network]:
    ingress = ingress_network(view)
    networks = [network for network in view.networks.values() if is_available(view, ExternalKind.NETWORK, network)]
    return [*networks, ingress] if ingress else networks


def network_named(view: View, word: str) -> Network:
    """Return the network with this ID, name or ID prefix. Raises HttpError."""
    return find_one(_all_networks(view), word, "network", lambda network: network.id, lambda network: network.name)


def network_filters(request: DockerApiRequest) -> Filters:
    """Return the filters of a network list. Raises HttpError(400)."""
    filters = Filters(request, "id", "name", "label", "driver", "scope", "type", "dangling")
    for name, words in _FILTER_VALUES.items():
        for value in filters.values(name):
            if value not in words:
                raise HttpError(400, f"invalid filter: '{name}'='{value}'")
    return filters


def matches_network(filters: Filters, id: str, name: str, driver: str, labels: dict[str, str], *, is_used: bool) -> bool:
    """Return True if a cluster network matches the filters of a list."""
    return (
        filters.matches_pattern("id", id)
        and filters.matches_pattern("name", name)
        and filters.matches("driver", driver.__eq__)
        and filters.matches("scope", SWARM.__eq__)
        and filters.matches("type", "custom".__eq__)
        and filters.matches("dangling", lambda word: (word in _YES) != is_used)
        and filters.matches_labels(labels)
    )


def networks(view: View, request: DockerApiRequest) -> list[msgspec.Raw]:
    """Return the cluster networks that match the filters. The caller adds the local Docker Engine's networks."""
    filters = network_filters(request)
    used = {one.network for task in view.tasks.values() if is_live(task) for one in task.attachments}
    used |= {one.network for container in view.guests.values() for one in container.attachments}
    used |= {one.network for endpoint in view.endpoints.values() for one in endpoint.virtual}
    used |= {ingress.id} if (ingress := ingress_network(view)) and ingress_user(view) else set()
    return [
        request.list_item(network, partial(network_body, view, network, request), partial(_network_placeholder, network))
        for network in sorted(_all_networks(view), key=lambda one: one.name)
        if matches_network(
            filters,
            network.id,
            network.name,
            network.spec.driver,
            with_stack(network.spec.labels, network.stack),
            is_used=network.id in used,
        )
    ]


def _network_placeholder(network: Network, labels: dict[str, str]) -> Body:
    return {"Name": network.name, "Id": network.id, "Scope": SWARM, "Labels": with_stack(pairs(labels), network.stack)}


def _ipam_options(network: Network, request: DockerApiRequest) -> dict[str, str] | None:
    options = network.spec.ipam_options
    return dict(options if request.sees_values else redact_options(options)) or None


def _ipam(view: View, network: Network) -> list[Body]:
    status = view.network_statuses.get(network.id)
    pools = status.pools if status is not None else network.spec.pools if is_ingress(view, network) else ()
    return [omit_empty(Subnet=pool.subnet, Gateway=pool.gateway, IPRange=pool.ip_range) for pool in pools]


def _options(view: View, network: Network, request: DockerApiRequest) -> dict[str, str]:
    status = view.network_statuses.get(network.id)
    number = {VXLAN_OPTION: str(status.vni)} if status is not None and status.vni else {}
    options = network.spec.driver_options
    return {**dict(options if request.sees_values else redact_options(options)), **number}


def network_body(view: View, network: Network, request: DockerApiRequest) -> Body:
    """Return a network's JSON for `docker network inspect`."""
    spec = network.spec
    return {
        "Name": network.name,
        "Id": network.id,
        "Created": format_time(network.created_at),
        "Scope": SWARM,
        "Driver": spec.driver,
        "EnableIPv4": True,
        "EnableIPv6": spec.ipv6,
        "IPAM": {
            "Driver": spec.ipam_driver or "default",
            "Options": _ipam_options(network, request),
            "Config": _ipam(view, network),
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": is_ingress(view, network),
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": None,
        "Options": _options(view, network, request),
        "Labels": with_stack(spec.labels, network.stack),
    }


def network_object(view: View, network: Network, request: DockerApiRequest) -> Body:
    """Return a network's JSON in the form that Docker uses in a task's `NetworksAttachments`, which differs from `docker
    network inspect`.
    """
    spec, driver = network.spec, {"Name": network.spec.driver}
    addresses = {"Driver": {"Name": spec.ipam_driver or "default"}, "Configs": _ipam(view, network)}
    return {
        **common_fields(network.id, network.version, network.created_at, network.updated_at),
        "Spec": {
            "Name": network.name,
            "Labels": with_stack(spec.labels, network.stack),
            "DriverConfiguration": driver,
            **omit_empty(
                Attachable=spec.attachable, Internal=spec.internal, Ingress=is_ingress(view, network), IPv6Enabled=spec.ipv6
            ),
            "IPAMOptions": addresses,
            "Scope": SWARM,
        },
        "DriverState": {**driver, "Options": _options(view, network, request)},
        "IPAMOptions": addresses,
    }


def rows_of(view: View, kind: ExternalKind) -> list[Config | Secret]:
    """Return all configs or secrets that are available, sorted by name."""
    rows: list[Config | Secret] = [*view.configs.values()] if kind is ExternalKind.CONFIG else [*view.secrets.values()]
    return sorted((row for row in rows if is_available(view, kind, row)), key=lambda row: row.name)


def file_named(view: View, kind: ExternalKind, word: str) -> Config | Secret:
    """Return the config or secret with this ID, name or ID prefix. Raises HttpError."""
    return find_one(rows_of(view, kind), word, str(kind), lambda row: row.id, lambda row: row.name)


def files(view: View, kind: ExternalKind, request: DockerApiRequest) -> list[msgspec.Raw]:
    """Return the JSON of the configs or secrets that match the filters."""
    filters = Filters(request, "id", "name", "names", "label")
    return [
        request.list_item(row, partial(file_body, view, row), partial(_file_placeholder, row))
        for row in rows_of(view, kind)
        if filters.matches("id", row.id.startswith)
        and filters.matches("name", partial(_has_prefix, row.name))
        and filters.matches("names", row.name.__eq__)
        and filters.matches_swarm_labels(with_stack(row.labels, row.stack))
    ]


def _has_prefix(name: str, prefix: str) -> bool:
    return name.lower().startswith(prefix.lower())


def _file_placeholder(row: Config | Secret, labels: dict[str, str]) -> Body:
    return {"ID": row.id, "Spec": {"Name": row.name, "Labels": with_stack(pairs(labels), row.stack)}}


def file_body(view: View, row: Config | Secret) -> Body:
    """Return the JSON of a config or secret. A secret's data is never included."""
    spec: Body = {"Name": row.name, "Labels": with_stack(row.labels, row.stack)}
    if isinstance(row, Config) and (blob := view.blobs.get(row.digest)) is not None:
        spec["Data"] = base64.b64encode(blob.data).decode()
    if row.template:
        spec["Templating"] = {"Name": row.template}
    return {**common_fields(row.id, row.version, row.created_at, row.updated_at), "Spec": spec}
