"""Encryption with age (age-encryption.org). This is the only module that uses `pyrage`. Keys are in age's text format.

The library is imported on first use, because most daemons and commands never need it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from stackd.base.errors import StackdError

_PRIVATE_KEY_PREFIX = "AGE-SECRET-KEY-1"
_UNSUPPORTED_KEY_PREFIXES = ("AGE-SECRET-KEY-PQ-", "AGE-PLUGIN-")


def new_identity() -> str:
    """Generate an age identity (private key)."""
    import pyrage

    return str(pyrage.x25519.Identity.generate())


def recipient_of(identity: str) -> str:
    """Return the recipient (public key) of an age identity.

    Raises StackdError("security.age.key"), whose message never includes the key.
    """
    import pyrage

    try:
        return str(pyrage.x25519.Identity.from_str(identity).to_public())
    except pyrage.IdentityError as exc:
        hint = f"copy the entire key, which begins with {_PRIVATE_KEY_PREFIX}"
        raise StackdError("security.age.key", "invalid or incomplete age private key", hint=hint) from exc


def parse_identities(text: str) -> tuple[str, ...]:
    """Return the age private keys in an `age-keygen` file.

    Raises StackdError("security.age.key") if there is no key or a key is invalid.
    """
    identities = tuple(line.strip() for line in text.splitlines() if line.strip().upper().startswith(_PRIVATE_KEY_PREFIX))
    for identity in identities:
        recipient_of(identity)
    if not identities and any(prefix in text.upper() for prefix in _UNSUPPORTED_KEY_PREFIXES):
        hint = "run `age-keygen` without -pq to create an X25519 key"
        raise StackdError("security.age.key", "post-quantum and plugin keys of age are not supported", hint=hint)
    if not identities:
        hint = f"run `age-keygen` to create a key; the key line begins with {_PRIVATE_KEY_PREFIX}"
        raise StackdError("security.age.key", "no age private key found in the input", hint=hint)
    return identities


def encrypt(data: bytes, recipient: str) -> str:
    """Encrypt `data` to one age or SSH recipient, in ASCII armor. Raises StackdError("security.age.recipient")."""
    import pyrage

    try:
        kind = pyrage.ssh if recipient.startswith("ssh-") else pyrage.x25519
        message: bytes = pyrage.encrypt(data, [kind.Recipient.from_str(recipient)], armored=True)
        return message.decode()
    except pyrage.RecipientError as exc:
        hint = "use an X25519 key (age1..., not a post-quantum or plugin key), or a line from an SSH .pub file"
        raise StackdError("security.age.recipient", f'"{recipient}" is not a valid age public key', hint=hint) from exc


def decrypt(messages: Iterable[str], identities: Sequence[str]) -> bytes | None:
    """Return the plaintext of the first age message that one of `identities` can decrypt, or None."""
    import pyrage

    keys = [pyrage.x25519.Identity.from_str(identity) for identity in identities]
    for message in messages if keys else ():
        try:
            return bytes(pyrage.decrypt(message.encode(errors="replace"), keys))
        except pyrage.DecryptError:
            continue
    return None
