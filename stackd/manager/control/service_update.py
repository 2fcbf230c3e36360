"""Pure functions that apply the options of `stackd service update` to a service's spec and settings."""

from __future__ import annotations

import posixpath

import msgspec

from stackd.api.control.docker_api import DockerRequest
from stackd.api.control.service import UpdateRequest
from stackd.base.errors import Refused
from stackd.spec.deploy import with_edited_keys
from stackd.spec.stack import ServiceSettings, TaskSpec, UpdateOrder
from stackd.spec.stack.image_pin import NO_PIN, with_pin


def changed_spec(spec: TaskSpec, request: UpdateRequest) -> TaskSpec:
    """Return `spec` with the image and environment changes of a `service update` request. `--force` increments a counter in the
    spec, so that otherwise unchanged tasks are replaced too.
    """
    container = spec.container
    if request.image is not None and request.image != container.image:
        container = msgspec.structs.replace(with_pin(spec, NO_PIN).container, image=request.image)
    if request.env_add or request.env_remove:
        environment = {entry.partition("=")[0]: entry for entry in container.env}
        for name in request.env_remove:
            environment.pop(name, None)
        environment.update((entry.partition("=")[0], entry) for entry in request.env_add)
        container = msgspec.structs.replace(container, env=tuple(sorted(environment.values())))
    return msgspec.structs.replace(spec, container=container, force=spec.force + request.force)


def changed_settings(settings: ServiceSettings, request: UpdateRequest) -> ServiceSettings:
    """Return `settings` with the changes of a `service update` request. Raises Refused for an invalid order or path."""
    update = settings.update
    if request.parallelism is not None:
        update = msgspec.structs.replace(update, parallelism=request.parallelism)
    if request.order is not None:
        try:
            update = msgspec.structs.replace(update, order=UpdateOrder(request.order))
        except ValueError:
            words = ", ".join(order.value for order in UpdateOrder)
            raise Refused("service.order.bad", f'invalid update order "{request.order}"', hint=f"use one of: {words}") from None
    settings = with_edited_keys(settings, msgspec.structs.replace(settings, update=update))
    return with_disposable_paths(settings, request)


def with_disposable_paths(settings: ServiceSettings, request: UpdateRequest | DockerRequest) -> ServiceSettings:
    """Return `settings` with the paths of `--disposable-add`, and without those of `--disposable-rm`. Raises Refused."""
    removed = set(map(_container_path, request.disposable_remove))
    added = set(map(_container_path, request.disposable_add))
    paths = added.union(path for path in settings.disposable_paths if path not in removed)
    return msgspec.structs.replace(settings, disposable_paths=tuple(sorted(paths)))


def _container_path(text: str) -> str:
    if not text.startswith("/"):
        hint = "write the path as the warning names it, such as /app/thumbnails"
        raise Refused("spec.value.form", f'"{text}" is no absolute path in the container', hint=hint)
    return posixpath.normpath(f"/{text.lstrip('/')}")
