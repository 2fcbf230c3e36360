"""The leader's reports of when certificates expire."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.engine.state.user_certificates import UserCertificate
from stackd.engine.state.values import RootRotation


class ReportExtendedRoots(Record):
    """Report of a recovery from expired roots. The certificates have the same keys as those of the CA at `version`."""

    root_pem: bytes
    rotation: RootRotation | None
    version: int


class ReportUserCertificate(Record):
    """Report of a user's latest certificate. It is ignored unless the user's record still has `version`."""

    name: str
    version: int
    certificate: UserCertificate
