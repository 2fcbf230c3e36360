"""What keys of host names are sealed as: one that is sealed for a name opens for no other, and is no secret of a stack."""

from __future__ import annotations

from stackd.base.ids import BlobDigest

ACCOUNT = BlobDigest("key of the account for host names")


def seal_of(host: str) -> BlobDigest:
    return BlobDigest(f"key of the name {host}")
