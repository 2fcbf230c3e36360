"""Root keys, key derivation and authenticated encryption (sealing) with AES-256-GCM.

A 256-bit root key never encrypts data directly. Each purpose has its own key, derived with HKDF-SHA256, so data encrypted for
one purpose cannot be decrypted for another, and a secret's digest reveals nothing about the log key. See `keyring.py` for key
storage. Keys never appear in logs or reprs.
"""

from __future__ import annotations

import enum
import hashlib
import hmac
import itertools
import os
import secrets

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest

KEY_BYTES = 32
NONCE_BYTES = 12
_DIGEST_LENGTH = 32


class Purpose(enum.StrEnum):
    """The purpose of a derived key. The values are HKDF input: changing one makes existing data unreadable."""

    LOG = "log"
    """Purpose of the derived key that encrypts the Raft log and snapshots of nodes created with the old key file format, which
    had no separate key for them.
    """
    BLOB = "blob"
    NAME = "name"
    BACKUP = "backup"
    AUTHORITY = "authority"
    """Purpose of the derived key that encrypts the CA's private keys and the join token secrets."""
    FILE_KEY = "file key"
    """Purpose of the derived key that encrypts the age private keys for SOPS files."""
    MIRROR = "mirror"
    """Purpose of the derived key from which the secret of each mirror is computed."""
    WRAP = "wrap"
    """Purpose of the derived key that encrypts (wraps) the other keys in a node's key file."""


class RootKey:
    """A 256-bit key from which purpose-specific keys are derived.

    The cluster key, which all managers share to encrypt and digest secrets, is a root key. So is a key-encryption key.
    """

    def __init__(self, material: bytes) -> None:
        if len(material) != KEY_BYTES:
            raise ValueError(f"a root key must be {KEY_BYTES} bytes long")
        self._material = material
        self._digest_key = self.derive(Purpose.NAME)
        self._blobs = self.sealer(Purpose.BLOB)

    @classmethod
    def generate(cls) -> RootKey:
        return cls(secrets.token_bytes(KEY_BYTES))

    def __repr__(self) -> str:
        return f"RootKey({self.key_id})"

    @property
    def material(self) -> bytes:
        """Return the raw key bytes, for storing the key or sending it to another manager."""
        return self._material

    @property
    def key_id(self) -> str:
        """Return a 16-character hexadecimal key ID that reveals nothing about the key."""
        return _key_id(self._material)

    def sealer(self, purpose: Purpose) -> AesGcmSealer:
        """Return an AES-GCM cipher that uses the subkey derived from this key for `purpose`, such as backups or secrets."""
        return AesGcmSealer(self.derive(purpose))

    def derive(self, purpose: Purpose) -> bytes:
        """Derive the key for `purpose` with HKDF."""
        # The material is already uniformly random, so HKDF's extract step (RFC 5869, section 3.3) is not needed.
        return HKDFExpand(SHA256(), KEY_BYTES, f"stackd/v1/{purpose}".encode()).derive(self._material)

    def secret_digest(self, data: bytes) -> BlobDigest:
        """Return a secret's digest: an HMAC of its content, as 32 hexadecimal characters.

        Equal content has equal digests. Computing one requires the key, so a digest cannot be used to guess passwords offline.
        """
        return BlobDigest(hmac.new(self._digest_key, data, hashlib.sha256).hexdigest()[:_DIGEST_LENGTH])

    def seal_blob(self, data: bytes, digest: BlobDigest) -> bytes:
        """Encrypt a stored value, such as a secret's content. Its `digest` is the AEAD associated data, so the ciphertext
        cannot be swapped for another value's.
        """
        return self._blobs.seal(data, digest.encode())

    def open_blob(self, sealed: bytes, digest: BlobDigest) -> bytes:
        """Decrypt a stored value, such as a secret's content. Raises StackdError("security.seal.broken") if it was modified, or
        encrypted with another key or for another `digest`.
        """
        return self._blobs.open(sealed, digest.encode())


class AesGcmSealer:
    """AES-256-GCM encryption. The output is nonce, ciphertext and tag, which is 28 bytes longer than the plaintext.

    Each instance counts nonces up from a random start (NIST SP 800-38D, section 8.2.2). Independent random nonces would collide
    after about 2^48 messages under one key, which a Raft log may reach over years.
    """

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._key_id = _key_id(key)
        self._nonces = itertools.count(int.from_bytes(os.urandom(NONCE_BYTES)))  # next() is atomic, so threads may share it

    @property
    def key_id(self) -> str:
        return self._key_id

    @property
    def current(self) -> AesGcmSealer:
        return self

    def find(self, key_id: str) -> AesGcmSealer | None:
        return self if key_id == self._key_id else None

    def seal(self, plaintext: bytes, associated: bytes) -> bytes:
        nonce = (next(self._nonces) % (1 << 8 * NONCE_BYTES)).to_bytes(NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, plaintext, associated)

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Decrypt `sealed`. Raises StackdError("security.seal.broken") if the key or the associated data does not match."""
        try:
            return self._cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], associated)
        except (InvalidTag, ValueError) as exc:  # ValueError: too short to contain a nonce
            raise StackdError(
                "security.seal.broken", "decryption failed: the data was encrypted with another key or has been modified"
            ) from exc


def _key_id(key: bytes) -> str:
    return hmac.new(key, b"stackd/v1/key id", hashlib.sha256).hexdigest()[:16]
