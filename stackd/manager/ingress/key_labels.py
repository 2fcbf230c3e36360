"""Labels that are authenticated along with the encrypted TLS private keys of the ingress, so that a key encrypted for one host
name cannot be decrypted for another, or as a stack secret.
"""

from __future__ import annotations

from stackd.base.ids import BlobDigest

ACCOUNT = BlobDigest("key of the account for host names")
EXTERNAL_ACCOUNT = BlobDigest("MAC key of the external ACME account")


def sealing_label(host: str) -> BlobDigest:
    return BlobDigest(f"key of the name {host}")
