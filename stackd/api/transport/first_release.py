"""The RPC client's legacy methods, one for each RPC, as stackd's first release had them. They exist for programs written
against that release.

New code uses `Client.call` and `Client.stream`. RPC definitions are imported on first use, so that commands start quickly.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Callable
from typing import Any

from stackd.api.rpc.method import Empty

CLUSTER = "stackd.v1.Cluster"
NODE = "stackd.v1.Node"


def _with_request(definition: str) -> Callable[[Any, Any], Any]:
    def send(self: Any, request: Any) -> Any:
        method = pkgutil.resolve_name(definition)
        response = self.stream(method, request) if method.stream else self.call(method, request)
        return None if isinstance(response, Empty) else response

    return send


def _without_request(definition: str) -> Callable[[Any], Any]:
    return lambda self: _with_request(definition)(self, Empty())


class FirstReleaseMethods:
    """Base class of `Client` that keeps the client API of stackd's first release, with one method for each RPC."""

    version = _without_request("stackd.api.control.service:VERSION")
    status = _without_request("stackd.api.control.service:STATUS")
    apply = _with_request("stackd.api.control.service:APPLY")
    plan = _with_request("stackd.api.control.service:PLAN")
    sync = _with_request("stackd.api.control.service:SYNC")
    events = _with_request("stackd.api.control.service:EVENTS")
    stacks = _without_request("stackd.api.control.service:STACKS")
    services = _with_request("stackd.api.control.service:SERVICES")
    watch = _with_request("stackd.api.control.service:WATCH")
    tasks = _with_request("stackd.api.control.service:TASKS")
    inspect = _with_request("stackd.api.control.service:INSPECT")
    scale = _with_request("stackd.api.control.service:SCALE")
    update = _with_request("stackd.api.control.service:UPDATE")
    rollback = _with_request("stackd.api.control.service:ROLLBACK")
    remove_service = _with_request("stackd.api.control.service:REMOVE_SERVICE")
    remove_stack = _with_request("stackd.api.control.service:REMOVE_STACK")
    nodes = _without_request("stackd.api.control.service:NODES")
    update_cluster = _with_request("stackd.api.control.cluster_settings:UPDATE_CLUSTER")
    networks = _without_request("stackd.api.control.networks:NETWORKS")
    configs = _without_request("stackd.api.control.objects:CONFIGS")
    secrets = _without_request("stackd.api.control.objects:SECRETS")
    inspect_config = _with_request("stackd.api.control.objects:INSPECT_CONFIG")
    create_network = _with_request("stackd.api.control.networks:CREATE_NETWORK")
    create_config = _with_request("stackd.api.control.objects:CREATE_CONFIG")
    create_secret = _with_request("stackd.api.control.objects:CREATE_SECRET")
    remove_object = _with_request("stackd.api.control.objects:REMOVE_OBJECT")
    logs = _with_request("stackd.api.control.logs:LOGS")
    down = _with_request("stackd.api.control.service:DOWN")
    cluster_info = _without_request("stackd.api.cluster:CLUSTER_INFO")
    join_token = _with_request("stackd.api.cluster:JOIN_TOKEN")
    rotate_token = _with_request("stackd.api.cluster:ROTATE_TOKEN")
    update_node = _with_request("stackd.api.cluster:UPDATE_NODE")
    remove_node = _with_request("stackd.api.cluster:REMOVE_NODE")
    change_certificates = _with_request("stackd.api.cluster:CHANGE_CERTIFICATES")
    rotate_root = _with_request("stackd.api.cluster:ROTATE_ROOT")
    set_autolock = _with_request("stackd.api.cluster:SET_AUTOLOCK")
    unlock_key = _without_request("stackd.api.cluster:UNLOCK_KEY")
    issue_user = _with_request("stackd.api.cluster:ISSUE_USER")
    users = _without_request("stackd.api.cluster:USERS")
    remove_user = _with_request("stackd.api.cluster:REMOVE_USER")
    backup = _without_request("stackd.api.cluster:BACKUP")
    local_node = _without_request("stackd.api.node:LOCAL_NODE")
    init_cluster = _with_request("stackd.api.node:INIT_CLUSTER")
    join_cluster = _with_request("stackd.api.node:JOIN_CLUSTER")
    leave_cluster = _with_request("stackd.api.node:LEAVE_CLUSTER")
    unlock = _with_request("stackd.api.node:UNLOCK")
