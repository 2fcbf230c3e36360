"""Routing table of the Docker API's GET requests about the cluster."""

from __future__ import annotations

import msgspec

from stackd.docker_api.containers import container_body
from stackd.docker_api.network_members import network_members
from stackd.docker_api.nodes import node_body, node_named, nodes
from stackd.docker_api.objects import file_body, file_named, files, network_body, network_named, networks
from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.service_cache import ServiceListCache
from stackd.docker_api.services import TaskRenderer, service_body, service_named
from stackd.docker_api.swarm import cluster_body, swarm_info
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body
from stackd.spec.stack import ExternalKind


def read(view: View, request: DockerApiRequest, listed: ServiceListCache) -> Body | list[msgspec.Raw] | msgspec.Raw:
    """Return the JSON response to a Docker API GET request about the cluster, built from the cluster state `view`. `listed`
    caches the service list. Raises HttpError.
    """
    match request.path:
        case ("info",):
            return swarm_info(view, request)
        case ("swarm",):
            return cluster_body(view)
        case ("nodes",):
            return nodes(view, request)
        case ("nodes", reference):
            return node_body(view, node_named(view, reference), request.leader)
        case ("services",):
            return listed.render(view, request)
        case ("services", reference):
            return service_body(view, service_named(view, reference), request)
        case ("tasks",):
            return TaskRenderer(view, request).all()
        case ("tasks", reference):
            return TaskRenderer(view, request).one(reference)
        case ("containers", reference):
            return container_body(view, reference, request)
        case ("networks",):
            return networks(view, request)
        case ("networks", reference):
            if reference in PREDEFINED and request.query.get("scope") == "swarm":
                return {
                    "Name": reference,
                    "Id": reference,
                    "Scope": "swarm",
                    "Driver": reference,
                    "Labels": {},
                }  # a service may join it
            network = network_named(view, reference)
            return {**network_body(view, network, request), **network_members(view, network, request)}
        case ("configs" | "secrets" as table,):
            return files(view, ExternalKind(table[:-1]), request)
        case ("configs" | "secrets" as table, reference):
            return file_body(view, file_named(view, ExternalKind(table[:-1]), reference))
        case _:
            raise HttpError(404, "page not found")
