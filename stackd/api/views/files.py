"""Views of configs, secrets and the key for encrypted files."""

from __future__ import annotations

from stackd.api.views.base import View


class ConfigView(View, frozen=True, kw_only=True):
    """A config without its content. `state` is ready | removing, and `services` lists the services that use it."""

    id: str
    name: str
    stack: str
    state: str
    digest: str
    size_bytes: int
    template: str
    services: tuple[str, ...]
    labels: dict[str, str]
    created_at: str | None
    updated_at: str | None


class SecretView(View, frozen=True, kw_only=True):
    """A secret, without its content or size. `settings` lists the cluster's settings that use it."""

    id: str
    name: str
    stack: str
    state: str
    template: str
    driver: str
    services: tuple[str, ...]
    labels: dict[str, str]
    created_at: str | None
    updated_at: str | None
    settings: tuple[str, ...] = ()


class FileKeyView(View, frozen=True, kw_only=True):
    """The cluster's public age key, to which SOPS files in git sources are encrypted."""

    recipient: str
    created_at: str | None
