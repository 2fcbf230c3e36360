"""Helpers that `test_sops.py` shares with other tests."""

from __future__ import annotations

import msgspec

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.spec.stack import StackSpec
from tests.support.builders.live_manager import ANN, LiveManager
from tests.support.simulator.stacks import a_service, a_stack

NOW = "2026-05-01T12:00:00Z"
CONTENT = b"password: correct horse\nport: 5432\n"


async def key_of(manager: LiveManager, **asked: object) -> str:
    """Add an age key to the cluster and return its recipient."""
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    return (await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(**asked), ANN)).items[0].recipient


def a_secretive_stack(data: bytes, path: str = "db.yaml") -> StackSpec:
    stack = a_stack("shop", a_service(secret="password"), secrets={"password": data})
    (secret,) = stack.secrets
    return msgspec.structs.replace(stack, secrets=(msgspec.structs.replace(secret, encrypted=path),))


def content(manager: LiveManager) -> bytes:
    (secret,) = manager.view.secrets.values()
    blob = manager.view.blobs.get(secret.digest)
    assert blob is not None
    return manager.key.open_blob(blob.data, secret.digest)
