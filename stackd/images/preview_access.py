"""Checks that a pull request needs no login for an image, except one that an admin has named (design/sources). Blocks.

Withholding the logins wouldn't be enough: nodes have their own, and keep the private images that other stacks have pulled.
"""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.images.credentials import RegistryCredentials
from stackd.images.logins import RegistryLogin
from stackd.images.reference import is_official, parse_reference
from stackd.spec.builds.preview_images import IMAGE_HINT, PREVIEW_LIMIT, why_withheld

_COMMAND = "stackd source previews {}"
_UNKNOWN_SOURCE = "SOURCE"


def check_preview_access(image: str, logins: tuple[RegistryLogin, ...]) -> None:
    """Raise StackdError unless an image is public, or the preview's `logins` have credentials for its registry."""
    if reason := why_withheld(image):
        raise StackdError(PREVIEW_LIMIT, f"a preview may not use the image {image!a}, which {reason}", hint=IMAGE_HINT)
    reference = parse_reference(image)
    login = next((login for login in logins if login.registry == reference.registry), None)
    if is_official(reference) or (login is not None and login.has_credentials):
        return
    from stackd.images.registry import check_access  # lazy: most daemons never need it

    try:
        check_access(image, login, RegistryCredentials())
    except StackdError as error:
        message = f"a preview cannot get the image {image} without a login: {error.message}"
        hint = f"if it is private, an admin can run `{_COMMAND.format(_UNKNOWN_SOURCE)} --registry {reference.registry}`"
        raise StackdError(error.code, message, hint=hint) from error


def with_source_name(hint: str | None, parent: str) -> str:
    """Complete the hint of `check_preview_access` with the name of the preview's parent, which a builder doesn't know."""
    return (hint or "").replace(_COMMAND.format(_UNKNOWN_SOURCE), _COMMAND.format(parent))
