"""Control service methods for configs and secrets. The one that removes them also removes networks."""

from __future__ import annotations

import msgspec

from stackd.api.control.scopes import NAMED_CONFIG, NAMED_OBJECT, OBJECT_USERS
from stackd.api.control.service import NameRequest, Services
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_ON_ADMISSION, FILTERED
from stackd.api.views import ConfigView, SecretView
from stackd.engine.state.values import UserRole
from stackd.spec.stack import ExternalKind


class Configs(Message, frozen=True, kw_only=True):
    items: tuple[ConfigView, ...]


class ConfigDetail(Message, frozen=True, kw_only=True):
    """A config with its content."""

    config: ConfigView
    data: bytes


class Secrets(Message, frozen=True, kw_only=True):
    items: tuple[SecretView, ...]


class FileRequest(Message, frozen=True, kw_only=True):
    """Request to create a config or secret. The repr omits the content."""

    name: str
    data: bytes
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    template: str = ""
    stack: str = ""

    def __repr__(self) -> str:
        return f"FileRequest(name={self.name!r}, data=<{len(self.data)} bytes>)"


class ContentRequest(Message, frozen=True, kw_only=True):
    """Request to replace the content of a config or secret. The repr omits the content."""

    kind: ExternalKind
    name: str
    data: bytes

    def __repr__(self) -> str:
        return f"ContentRequest(kind={self.kind!r}, name={self.name!r}, data=<{len(self.data)} bytes>)"


class RemoveRequest(Message, frozen=True, kw_only=True):
    """Request to remove an unused network, config or secret."""

    kind: ExternalKind
    name: str
    override: bool = False


CONFIGS = Unary("Control.Configs", Empty, Configs, needs=UserRole.VIEWER, scope=FILTERED)
SECRETS = Unary("Control.Secrets", Empty, Secrets, needs=UserRole.VIEWER, scope=FILTERED)
INSPECT_CONFIG = Unary("Control.InspectConfig", NameRequest, ConfigDetail, needs=UserRole.VIEWER, scope=NAMED_CONFIG)
CREATE_CONFIG = Unary("Control.CreateConfig", FileRequest, ConfigView, needs=UserRole.DEPLOYER, scope=CHECKED_ON_ADMISSION)
CREATE_SECRET = Unary("Control.CreateSecret", FileRequest, SecretView, needs=UserRole.DEPLOYER, scope=CHECKED_ON_ADMISSION)
UPDATE_CONTENT = Unary("Control.UpdateContent", ContentRequest, Services, needs=UserRole.DEPLOYER, scope=OBJECT_USERS)
REMOVE_OBJECT = Unary("Control.RemoveObject", RemoveRequest, Empty, needs=UserRole.DEPLOYER, scope=NAMED_OBJECT)

OBJECT_METHODS = methods_in(globals())
