"""Routing table of the Docker API's GET requests about the cluster."""

from __future__ import annotations

import msgspec

from stackd.docker_api.containers import container_body
from stackd.docker_api.network_members import attached
from stackd.docker_api.nodes import node_body, node_named, nodes
from stackd.docker_api.objects import file_body, file_named, files, network_body, network_named, networks
from stackd.docker_api.request import Asked
from stackd.docker_api.service_cache import ServiceList
from stackd.docker_api.services import TaskBodies, service_body, service_named
from stackd.docker_api.swarm import cluster_body, swarm_info
from stackd.engine.allocate.networks import PREDEFINED
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body
from stackd.spec.stack import ExternalKind


def read(view: View, asked: Asked, listed: ServiceList) -> Body | list[Body] | msgspec.Raw:
    """Return the JSON response to a GET request. `listed` caches the service list. Raises HttpError."""
    match asked.path:
        case ("info",):
            return swarm_info(view, asked)
        case ("swarm",):
            return cluster_body(view)
        case ("nodes",):
            return nodes(view, asked)
        case ("nodes", word):
            return node_body(view, node_named(view, word), asked.leader)
        case ("services",):
            return listed.answer(view, asked)
        case ("services", word):
            return service_body(view, service_named(view, word), asked)
        case ("tasks",):
            return TaskBodies(view, asked).all()
        case ("tasks", word):
            return TaskBodies(view, asked).one(word)
        case ("containers", word):
            return container_body(view, word, asked)
        case ("networks",):
            return networks(view, asked)
        case ("networks", word):
            if word in PREDEFINED and asked.query.get("scope") == "swarm":
                return {"Name": word, "Id": word, "Scope": "swarm", "Driver": word, "Labels": {}}  # a service may join it
            network = network_named(view, word)
            return {**network_body(view, network), **attached(view, network, asked)}
        case ("configs" | "secrets" as table,):
            return files(view, ExternalKind(table[:-1]), asked)
        case ("configs" | "secrets" as table, word):
            return file_body(view, file_named(view, ExternalKind(table[:-1]), word))
        case _:
            raise HttpError(404, "page not found")
