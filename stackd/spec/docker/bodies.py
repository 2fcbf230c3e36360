"""Builds the Docker API request bodies for a stack's networks, secrets, configs and services, in creation order."""

from __future__ import annotations

import base64
from collections.abc import Mapping

from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.docker.body import Body, labels, omit_empty
from stackd.spec.docker.service import ServiceBodies
from stackd.spec.document import FileObjectDocument, NetworkDocument, StackDocument
from stackd.spec.load_context import LoadContext
from stackd.spec.names import name_of, network_name
from stackd.spec.resolve.contents import Contents
from stackd.spec.resolve.references import DEFAULT_NETWORK, networks_of
from stackd.spec.resolve.stack import stack_name


def docker_bodies(
    document: StackDocument, around: LoadContext, sources: SourceMap, problems: Problems
) -> dict[str, list[Body]]:
    """Return the request bodies by kind (`networks`, `secrets`, `configs`, `services`), each list sorted by name.

    Errors are added to `problems`. External objects are assumed to exist. Configs and secrets use their names as IDs.
    """
    stack = stack_name(document, around, problems)
    placed = PathProblems(problems, sources)
    contents = Contents(around.files, around.environment, placed, may_be_empty=True)
    services = ServiceBodies(document, stack, around, placed)
    bodies = {
        "networks": [_network(stack, key, document.networks.get(key)) for key in _own_networks(document)],
        "secrets": _file_objects(stack, "secrets", document.secrets, contents),
        "configs": _file_objects(stack, "configs", document.configs, contents),
        "services": [services.body(service) for service in document.services.values()],
    }
    return {kind: sorted(found, key=lambda body: str(body["Name"])) for kind, found in bodies.items()}


def _own_networks(document: StackDocument) -> set[str]:
    """Return the keys of the non-external networks that services use."""
    used = {key for service in document.services.values() for key in networks_of(service)}
    defined = {key for key in used if key in document.networks or key == DEFAULT_NETWORK}
    return {key for key in defined if key not in document.networks or not document.networks[key].external}


def _network(stack: str, key: str, written: NetworkDocument | None) -> Body:
    network = written or NetworkDocument()
    pools = [omit_empty(Subnet=pool.subnet, Gateway=pool.gateway, IPRange=pool.ip_range) for pool in network.ipam.config]
    ipam = omit_empty(Driver=network.ipam.driver, Config=pools)
    return omit_empty(
        Name=network_name(stack, key, network),
        Driver=network.driver or "overlay",
        Options=network.driver_opts or None,
        Internal=network.internal,
        Attachable=network.attachable,
        EnableIPv6=network.enable_ipv6,
        IPAM=ipam or None,
        Labels=labels(stack, network.labels),
        CheckDuplicate=True,
    )


def _file_objects(stack: str, section: str, items: Mapping[str, FileObjectDocument], contents: Contents) -> list[Body]:
    own = ((key, item) for key, item in items.items() if not item.external)
    return [_file_object(stack, key, item, contents.of(section, key, item)) for key, item in own]


def _file_object(stack: str, key: str, item: FileObjectDocument, data: bytes) -> Body:
    return omit_empty(
        Name=name_of(stack, key, item),
        Labels=labels(stack, item.labels),
        Data=base64.b64encode(data).decode(),
        Driver=omit_empty(Name=item.driver, Options=item.driver_opts or None) if item.driver else None,
        Templating=omit_empty(Name=item.template_driver) if item.template_driver else None,
    )
