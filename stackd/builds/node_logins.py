"""Adds the node's own `docker login` to a build's logins, except where a registry refuses it (design/builds). Blocks."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.images.credentials import RegistryCredentials, describe_refusal, docker_config_dir, find_credentials
from stackd.images.logins import RegistryLogin, registry_of
from stackd.images.registry import check_access
from stackd.images.rejected_login import RejectedLoginError
from stackd.images.session import MISSING

MAX_CHECKED_IMAGES = 16
"""Number of a registry's images with which a login is tried."""


class BuildLogins(NamedTuple):
    """The `logins` for Docker's client, and the `refusals` of the node's login, by each image that can't do without it."""

    logins: list[RegistryLogin]
    refusals: dict[str, str]


def with_node_logins(logins: Iterable[RegistryLogin], images: Sequence[str], warn: Callable[[str], None]) -> BuildLogins:
    """Add the node's login for each registry of `images` that the cluster has no credentials for.

    Docker gives up when a login is refused. So the registry is asked first, and no build has to run twice.
    """
    by_registry = {login.registry: login for login in logins}
    refusals: dict[str, str] = {}
    for registry in sorted(set(map(registry_of, images)) - {""}):
        login = by_registry.get(registry, RegistryLogin(registry=registry))
        if login.has_credentials:
            continue
        found = find_credentials(registry, docker_config_dir())
        if found.error:
            warn(found.error)
        own = replace(login, user=found.user, password=found.secret, token=found.token)
        checked = [image for image in dict.fromkeys(images) if registry_of(image) == registry][:MAX_CHECKED_IMAGES]
        if own.has_credentials and all(_is_refused(image, login, found) for image in checked):
            refusal = describe_refusal(registry, docker_config_dir())
            private = [image for image in checked if not _is_public(image, login)]
            refusals |= dict.fromkeys(private, refusal)
            if private != checked:  # otherwise nothing is gained, and Docker may fare better with the login
                warn(f"warning: {refusal}, so this build pulls from there without a login")
                continue
        by_registry[registry] = own
    return BuildLogins(list(by_registry.values()), refusals)


def _is_refused(image: str, login: RegistryLogin, credentials: RegistryCredentials) -> bool:
    try:
        check_access(image, login, credentials)
    except StackdError as error:
        return isinstance(error, RejectedLoginError)
    return False


def _is_public(image: str, login: RegistryLogin) -> bool:
    """Return True if an image's repository can be read without a login. Its tag may depend on the platform."""
    try:
        check_access(image, login, RegistryCredentials())
    except StackdError as error:
        return error.code == MISSING
    return True
