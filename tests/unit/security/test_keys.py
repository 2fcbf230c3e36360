"""Tests of key derivation and AES-GCM sealing: decryption requires the same key, purpose and associated data."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest
from stackd.security.keys import Purpose, RootKey

KEY = RootKey(b"k" * 32)
OTHER = RootKey(b"o" * 32)


def test_encrypted_data_decrypts_to_the_original() -> None:
    sealer = KEY.sealer(Purpose.LOG)
    for data in (b"", b"x", b"x" * 100_000):
        assert KEY.sealer(Purpose.LOG).open(sealer.seal(data, b"place"), b"place") == data


@pytest.mark.parametrize(
    ("opener", "place"),
    [(OTHER.sealer(Purpose.LOG), b"place"), (KEY.sealer(Purpose.BLOB), b"place"), (KEY.sealer(Purpose.LOG), b"elsewhere")],
    ids=["another key", "another purpose", "another place"],
)
def test_decryption_fails_with_another_key_a_subkey_for_another_use_or_other_associated_data(
    opener: object, place: bytes
) -> None:
    sealed = KEY.sealer(Purpose.LOG).seal(b"data", b"place")
    with pytest.raises(StackdError) as refused:
        opener.open(sealed, place)  # type: ignore[attr-defined]
    assert refused.value.code == "security.seal.broken"


def test_decryption_fails_for_modified_or_truncated_ciphertext() -> None:
    sealer = KEY.sealer(Purpose.LOG)
    sealed = sealer.seal(b"data", b"place")
    changed = [sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :] for at in range(len(sealed))]
    for broken in [*changed, *(sealed[:size] for size in range(len(sealed)))]:
        with pytest.raises(StackdError) as refused:
            sealer.open(broken, b"place")
        assert refused.value.code == "security.seal.broken"


def test_aes_gcm_encryption_never_reuses_a_nonce() -> None:
    sealer = KEY.sealer(Purpose.LOG)
    assert len({sealer.seal(b"same", b"")[:12] for _ in range(10_000)}) == 10_000


def test_secret_digest_depends_only_on_the_content_and_the_key() -> None:
    name = KEY.secret_digest(b"hunter2")
    assert name == RootKey(b"k" * 32).secret_digest(b"hunter2")
    assert name != KEY.secret_digest(b"hunter3")
    assert name != OTHER.secret_digest(b"hunter2")
    assert len(name) == 32


def test_encrypted_secret_decrypts_only_with_its_own_digest_as_associated_data() -> None:
    sealed = KEY.seal_blob(b"hunter2", BlobDigest("a" * 32))
    assert KEY.open_blob(sealed, BlobDigest("a" * 32)) == b"hunter2"
    with pytest.raises(StackdError):
        KEY.open_blob(sealed, BlobDigest("b" * 32))


def test_root_key_repr_and_key_id_hide_key_material() -> None:
    key = RootKey(b"secretsecretsecretsecretsecretse")
    assert "secret" not in f"{key!r} {key.key_id} {key.sealer(Purpose.LOG).key_id} {vars(key.sealer(Purpose.LOG))}"
