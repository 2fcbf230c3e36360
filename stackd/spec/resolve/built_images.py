"""Names the images of services that have a `build` section, and completes their arguments."""

from __future__ import annotations

import re
import shlex

from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import BuildDocument, ServiceDocument, StackDocument
from stackd.spec.env.build_env import plain_variables_text
from stackd.spec.env.encrypted_variables import MISPLACED
from stackd.spec.env.variables import Variables

NEEDS_BUILD = "spec.image.unbuilt"


def builds_in(document: StackDocument) -> dict[str, BuildDocument]:
    """Return the `build` section of each service that has one."""
    return {name: service.build for name, service in document.services.items() if service.build != BuildDocument()}


def with_bare_builds(document: StackDocument) -> StackDocument:
    """Give `build: {}` the default context. Beside an `image` it builds nothing."""
    services = dict(document.services)
    for name, service in document.services.items():
        if not service.build.is_bare:
            continue
        build = replace(service.build, is_bare=False)
        if not service.image:
            build = replace(build, context=build.context or ".")
        services[name] = replace(service, build=build)
    return replace(document, services=services)


def keys_used_by_builds(document: StackDocument) -> set[str]:
    """Return the secrets that `build` sections name."""
    return {reference.source for service in document.services.values() for reference in service.build.secrets}


def built_image_name(stack: str, service: str) -> str:
    """Return the name that Compose gives the image of a service that has a `build` section and no `image`."""
    return re.sub("[-_]+", "-", f"{stack}-{service}".lower())


def with_prebuilt_images(document: StackDocument, stack: str, problems: PathProblems, *, warns: bool = True) -> StackDocument:
    """Return `document` with the images that `docker compose build` produces. `warns` says that they must be provided.

    They are never pulled, because a registry's image of that name, such as `mongo-express`, would be an unrelated one.
    """
    services = dict(document.services)
    for name, service in document.services.items():
        if service.build != BuildDocument() and (not service.image or service.pull_policy == "build"):
            image, path = service.image or built_image_name(stack, name), f"{service.path}.build"
            services[name] = replace(service, image=image, pull_policy="never")
            if not warns:
                continue
            hint = "for a git source, set `build: true` in .stackd.yaml; otherwise run `stackd apply --build`"
            problems.key_warning(
                NEEDS_BUILD, f'{path}: the image "{image}" must be built beforehand', path, hint, subject=image
            )
    return replace(document, services=services)


def with_own_arguments(build: BuildDocument, path: str, variables: Variables, problems: PathProblems) -> BuildDocument:
    """Give each argument without a value that of the stack's env files, or drop it. An encrypted one is an error."""
    args: dict[str, str | None] = {}
    for name, written in build.args.items():
        value = variables.own_or_commit(name) if written is None else written
        if value is None:
            continue
        args[name] = value
        if written is None and (encrypted := next(iter(variables.encrypted.used_in(value)), None)) is not None:
            message = f"{path}.args cannot use {name}, which is encrypted in {encrypted.file}: an image would reveal it"
            hint = f"if it isn't secret, run `stackd secret encrypt {shlex.quote(encrypted.file)} --plain {encrypted.name}`"
            problems.error(MISPLACED, message, f"{path}.args", hint)
    return replace(build, args=args)


def with_env_text(
    build: BuildDocument, service: ServiceDocument, variables: Variables, problems: PathProblems
) -> BuildDocument:
    """Add the env file that a service asks for."""
    if not service.extension.build_env_file:
        return build
    try:
        return replace(build, env_file=service.extension.build_env_file, env_text=plain_variables_text(variables))
    except StackdError as error:
        key = f"{service.path}.x-stackd.build_env_file"
        problems.error(error.code, f"{key}: {error.message}", key, error.hint)
        return build


def warn_of_unused_env_files(document: StackDocument, problems: PathProblems, *, source_builds: bool) -> None:
    """Warn of each `build_env_file` that nothing writes."""
    for service in document.services.values():
        if not service.extension.build_env_file:
            continue
        key = f"{service.path}.x-stackd.build_env_file"
        if service.build == BuildDocument():
            message = f"{key} has no effect: the service has no build section"
            problems.key_warning("build.key.unused", message, key, "move the key to the service that builds the image")
        elif not source_builds:
            message = f"{key} applies only to the builds of a git source"
            hint = f"`apply --build` takes the context as it is, with your own {service.extension.build_env_file}"
            problems.key_warning("build.key.unused", message, key, hint)
