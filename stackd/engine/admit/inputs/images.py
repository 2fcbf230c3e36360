"""The commands for registry credentials and pushed images."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.engine.state.values import Principal, PushedImage, SealedLogin, UserRole


class SetLogin(Record):
    """Command to set the credentials for an image registry, or to remove them if `login` is None."""

    registry: str
    login: SealedLogin | None
    principal: Principal


class SetImages(Record):
    """Command to add or replace pushed `images` in the cluster and delete those named in `removed`.

    `archive_names` are the names inside the pushed archive, which Docker also sets when it loads the archive.
    """

    principal: Principal
    images: tuple[PushedImage, ...] = ()
    removed: tuple[str, ...] = ()
    role: UserRole = UserRole.ADMIN
    archive_names: tuple[str, ...] = ()
    makes_room: bool = False
    """True if the `removed` images make way on a short disk. One that is needed again by now, or is gone, is left out."""
