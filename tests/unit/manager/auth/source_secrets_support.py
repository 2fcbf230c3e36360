"""Helpers that `test_source_secrets.py` shares with other tests."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.api.control import service as control
from stackd.api.rpc.method import Caller
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.spec.stack import SecretSpec, StackSpec
from tests.unit.manager.auth.stack_limits_support import a_stack, external

DEPLOYER = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="dev"), role=UserRole.DEPLOYER)


def using_key(name: str, content: bytes = b"", **service: Any) -> StackSpec:
    """Return a stack that mounts the secret `shop_key`, and defines it if there is `content`."""
    stack = a_stack(name, **external("secrets", "shop_key"), **service)
    secrets = (SecretSpec(name="shop_key", data=content),)
    return msgspec.structs.replace(stack, externals=(), secrets=secrets) if content else stack


def adopt(stack: StackSpec) -> tuple[Any, Any]:
    return control.APPLY, control.ApplyRequest(stacks=(stack,), files=("x.yaml",), adopt=True)
