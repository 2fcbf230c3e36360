"""Helpers that `test_stack_limits.py` shares with other tests."""

from __future__ import annotations

import json
from typing import Any

from stackd.api.control.docker_api import READ_DOCKER, WRITE_DOCKER, DockerRequest
from stackd.api.rpc.method import Caller
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.spec.stack import StackSpec
from tests.support.builders.spec import as_yaml, load

LIMIT = StackLimit(stacks=("shop", "shop-pr-*"), hosts=("*.pr.test",), allowed=("/srv/shop",))
CI = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER, limit=LIMIT)
DENIED, LIMITED = "api.access.denied", "policy.limit"


def a_stack(name: str, top: dict[str, Any] | None = None, key: str = "web", **service: Any) -> StackSpec:
    return load(as_yaml({"services": {key: {"image": f"{name}:1", **service}}, **(top or {})}), name=name).spec


def external(kind: str, name: str) -> dict[str, Any]:
    """Return the arguments of `a_stack` for a service that uses an existing network, config, secret or volume."""
    return {"top": {kind: {"it": {"name": name, "external": True}}}, kind: ["it:/it" if kind == "volumes" else "it"]}


def docker(method: str, path: str, body: object = None, **query: str) -> tuple[Any, DockerRequest]:
    request = DockerRequest(method=method, path=tuple(path.split("/")), body=json.dumps(body).encode(), query=query)
    return READ_DOCKER if method == "GET" else WRITE_DOCKER, request
