"""Decrypts, encrypts and edits whole SOPS files.

No value is returned until the MAC over all values has been verified. Otherwise anyone with push access could remove a value or
restore an old one.
"""

from __future__ import annotations

import hashlib
import hmac
import os
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from stackd.base.errors import Position, StackdError
from stackd.security import age
from stackd.security.sops.cipher import (
    BEGINNING,
    DATA_KEY_BYTES,
    BrokenValueError,
    Cipher,
    Value,
    counted,
    is_sealed,
    place_of,
    type_of,
)
from stackd.security.sops.document import PREFIX, Comment, Document, Form, Leaf
from stackd.security.sops.dotenvform import DOTENV
from stackd.security.sops.iniform import INI
from stackd.security.sops.jsonform import JSON
from stackd.security.sops.metadata import UNENCRYPTED_SUFFIX, VERSION, Metadata, Rules, metadata_of
from stackd.security.sops.yamlform import YAML
from stackd.spec.decoding import decoded
from stackd.spec.nodes import SourceText

_FORMS = {".yaml": YAML, ".yml": YAML, ".json": JSON, ".env": DOTENV, ".ini": INI}
_WHOLE = "data"
"""The only key in the JSON file that SOPS uses to wrap binary or unstructured data."""

MAX_SEPARATORS = 20_000
"""Maximum number of commas and newlines in a SOPS file; each encrypted value has four.

This bounds a manager's work on files that anyone with push access controls.
"""

_EDIT = "run `stackd secret edit` to change an encrypted file"

_SEALED_ONLY = hashlib.sha256(b"sops").digest()
"""Initial input of the MAC when `mac_only_encrypted` is set."""


@dataclass(frozen=True, slots=True)
class Opened:
    """A decrypted SOPS file: its plaintext `content`, and its scalar `values` by dotted key path.

    List items have no key path of their own.
    """

    content: bytes
    values: Mapping[str, bytes]


class EncryptedFile:
    """A parsed SOPS-encrypted file. `name` determines the format and appears in errors.

    Raises StackdError("secret.file.damaged") or ("secret.file.unsupported").
    """

    def __init__(self, data: bytes, name: str) -> None:
        self.name = name
        self._document, self._form = _read(data, name)
        self.about = metadata_of(self._document.section, name)
        names = [leaf.path for leaf in self._document.leaves]
        self._is_whole = self._form is JSON and _form_named(name) is None and names == [(_WHOLE,)]

    def data_key(self, identities: Sequence[str]) -> bytes | None:
        """Return the file's data key, or None if none of the age `identities` can decrypt it."""
        return age.decrypt(self.about.messages, identities)

    def open(self, key: bytes) -> Opened:
        """Decrypt the file with its data key.

        Raises StackdError("secret.file.changed") if it was modified after encryption, or ("secret.file.unsupported").
        """
        opened = self._opened(key)
        found = [(part.path, value) for part, value in opened if isinstance(part, Leaf) and value is not None]
        if self._is_whole:
            return Opened(_plain(found[0][1]), {})
        times = Counter(path for path, _ in found)
        values = {".".join(path): _plain(value) for path, value in found if times[path] == 1}
        return Opened(self._text(opened).encode(errors="surrogateescape"), values)

    def changed(self, key: bytes, content: bytes, now: str) -> bytes:
        """Return the encrypted file with new plaintext `content`. Unchanged values keep their ciphertext.

        `now` is an RFC 3339 timestamp in whole seconds. Raises the errors of `open`, or StackdError("secret.file.damaged") if
        `content` is not in the file's format.
        """
        if self.about.by_comments:
            why = "stackd cannot edit a SOPS file that selects its encrypted values by comments"
            raise StackdError("secret.file.unsupported", why, position=Position(self.name), hint="edit it with SOPS")
        known: dict[tuple[str, str, bytes], str] = {}
        for part, value in self._opened(key):
            written = self._written(part)
            if value is not None and is_sealed(written):
                known.setdefault(_stashed(_places(part)[0], part, value), written)
        new = _whole(content) if self._is_whole else _parsed(content, self.name, self._form)
        body, checksum = _sealed_text(new, self._form, Cipher(key), self.about, now, known)
        section = self._document.kept.replace(self.about.checksum, checksum)
        modified = re.compile(r"(lastmodified[\"']?\s*[:=]\s*[\"']?)" + re.escape(self.about.modified))
        return self._form.attach(body, modified.sub(lambda found: found[1] + now, section, count=1)).encode()

    def for_others(self, key: bytes, recipients: Sequence[str], now: str) -> bytes:
        """Re-encrypt the file for exactly `recipients`. The data key is replaced, because removed recipients know the old
        one.
        """
        if self.about.others or self.about.by_comments:
            why = (
                f"cannot re-encrypt the file: it is also encrypted for {' and '.join(self.about.others)} keys"
                if self.about.others
                else "cannot re-encrypt the file: it selects its encrypted values by comments"
            )
            hint = "use SOPS: `sops updatekeys FILE`"
            raise StackdError("secret.file.unsupported", why, position=Position(self.name), hint=hint)
        return encrypt(self.open(key).content, self.name, recipients, now, self.about.rules)

    def _opened(self, key: bytes) -> list[tuple[Leaf | Comment, Value | None]]:
        """Decrypt every value and comment, verify the MAC, and return (part, plaintext) pairs."""
        cipher = Cipher(key)
        checksum = hashlib.sha512(_SEALED_ONLY if self.about.rules.mac_only_encrypted else b"")
        opened: list[tuple[Leaf | Comment, Value | None]] = []
        for part in self._document.parts:
            if isinstance(part, Comment):
                opened.append((part, _comment(cipher, part)))
                continue
            value, was_sealed = self._value(cipher, part)
            if value is not None and (was_sealed or not self.about.rules.mac_only_encrypted):
                checksum.update(counted(value))
            opened.append((part, value))
        self._check(cipher, checksum.hexdigest().upper())
        return opened

    def _value(self, cipher: Cipher, leaf: Leaf) -> tuple[Value | None, bool]:
        """Return a leaf's plaintext value, and whether it is stored encrypted."""
        written = leaf.value
        if written is None or not self._is_sealed(leaf):
            return written, False
        if written == "":
            return written, True
        if not isinstance(written, str) or not is_sealed(written):
            raise self._wrong(leaf, f'"{_shown(leaf)}" is not encrypted, but the file\'s SOPS rules require it to be')
        try:
            return cipher.open(written, place_of(leaf.path)), True
        except BrokenValueError as exc:
            raise self._wrong(leaf, f'"{_shown(leaf)}" was changed or moved since it was encrypted') from exc

    def _is_sealed(self, leaf: Leaf) -> bool:
        """Return True if the file's rules require this value to be encrypted.

        If the rules cannot be evaluated, use the value's syntax instead. That is safe when the MAC covers all values.
        """
        about = self.about
        if not about.by_comments and about.rules.is_safe(leaf.path):
            try:
                return about.rules.seals(leaf.path)
            except re.error as exc:
                why = f"the file's SOPS encryption rule is not a valid regular expression: {exc}"
                raise StackdError("secret.file.damaged", why, position=Position(self.name)) from exc
        if about.rules.mac_only_encrypted:
            why = "the regular expression in the file's SOPS encryption rule may take too long to evaluate"
            hint = "select the encrypted values by suffix, or encrypt the file without --mac-only-encrypted"
            raise StackdError("secret.file.unsupported", why, position=Position(self.name), hint=hint)
        return isinstance(leaf.value, str) and is_sealed(leaf.value)

    def _check(self, cipher: Cipher, found: str) -> None:
        try:
            expected = str(cipher.open(self.about.checksum, self.about.modified))
        except BrokenValueError:
            expected = ""
        if not hmac.compare_digest(expected.encode(), found.encode()):
            why = "SOPS checksum (MAC) mismatch: a value was added, removed or replaced after the file was encrypted"
            hint = "edit the file only with `stackd secret edit` or SOPS, or restore it from the repository"
            raise StackdError("secret.file.changed", why, position=Position(self.name), hint=hint)

    def _text(self, opened: Sequence[tuple[Leaf | Comment, Value | None]]) -> str:
        changes = []
        for part, value in opened:
            if value is not None and is_sealed(self._written(part)):
                text = str(value) if isinstance(part, Comment) else self._form.plain(self._document, part, value)
                changes.append((part.start, part.end, text))
        return self._document.rewritten(changes)

    def _written(self, part: Leaf | Comment) -> str:
        written = part.text if isinstance(part, Comment) else part.value
        return written if isinstance(written, str) else ""

    def _wrong(self, leaf: Leaf, why: str) -> StackdError:
        hint = "edit the file only with `stackd secret edit` or SOPS, or restore it from the repository"
        return StackdError("secret.file.changed", why, position=self._document.position(leaf), hint=hint)


def encrypt(content: bytes, name: str, recipients: Sequence[str], now: str, rules: Rules | None = None) -> bytes:
    """Encrypt `content` as a SOPS file for the age public keys in `recipients`.

    `name` determines the format, and `now` is an RFC 3339 timestamp in whole seconds. Raises StackdError with
    secret.file.damaged, secret.file.encrypted (it is already encrypted) or security.age.recipient.
    """
    if BEGINNING.encode() in content:
        raise StackdError("secret.file.encrypted", "the file is already encrypted", position=Position(name), hint=_EDIT)
    form = _form_named(name)
    document = _whole(content) if form is None else _parsed(content, name, form)
    form = form if form is not None and not (form is YAML and _is_json(document.source.text)) else JSON
    key = os.urandom(DATA_KEY_BYTES)
    rules = rules or Rules(unencrypted_suffix=UNENCRYPTED_SUFFIX)
    about = Metadata((), (), "", now, rules)
    body, checksum = _sealed_text(document, form, Cipher(key), about, now, {})
    keys = [{"enc": age.encrypt(key, recipient), "recipient": recipient} for recipient in dict.fromkeys(recipients)]
    section = {"age": keys, "lastmodified": now, "mac": checksum, **rules.said(), "version": VERSION}
    return form.attach(body, form.section(section)).encode()


def _sealed_text(
    document: Document, form: Form, cipher: Cipher, about: Metadata, now: str, known: Mapping[tuple[str, str, bytes], str]
) -> tuple[str, str]:
    """Return the document's text with its values encrypted, and the encrypted MAC. Ciphertexts in `known` are reused."""
    checksum = hashlib.sha512(_SEALED_ONLY if about.rules.mac_only_encrypted else b"")
    changes: list[tuple[int, int, str]] = []
    for part in document.parts:
        place = _places(part)[0]
        value = part.text if isinstance(part, Comment) else part.value
        is_sealed_here = about.rules.seals(part.places[0] if isinstance(part, Comment) else part.path)
        if value is None or (isinstance(part, Comment) and not (is_sealed_here and part.text.strip())):
            continue
        if isinstance(part, Leaf) and (is_sealed_here or not about.rules.mac_only_encrypted):
            checksum.update(counted(value))
        if is_sealed_here:
            kind = "comment" if isinstance(part, Comment) else ""
            sealed = known.get(_stashed(place, part, value)) or cipher.seal(value, place, kind)
            changes.append((part.start, part.end, sealed if isinstance(part, Comment) else form.sealed(document, part, sealed)))
    return document.rewritten(changes), cipher.seal(checksum.hexdigest().upper(), now)


def _read(data: bytes, name: str) -> tuple[Document, Form]:
    """Parse an encrypted file, and return it with its format, which is detected from the name or else from the content."""
    source = SourceText(name, decoded(data, name))
    if sum(map(source.text.count, "\n,")) > MAX_SEPARATORS:
        raise StackdError("secret.file.damaged", "the encrypted file has too many values", position=Position(name))
    form = _form_named(name) or _form_like(source.text)
    form = JSON if form is YAML and _is_json(source.text) else form
    return form.read(source), form


def _parsed(content: bytes, name: str, form: Form) -> Document:
    """Parse plaintext for encryption, and check that it has values and no `sops` key."""
    source = SourceText(name, decoded(content, name))
    document = (JSON if form is YAML and _is_json(source.text) else form).read(source)
    if document.cuts:
        why = f'the key "{PREFIX}" is reserved for SOPS metadata'
        raise StackdError("secret.file.damaged", why, position=Position(name), hint="rename the key")
    if not document.leaves:
        raise StackdError("secret.file.damaged", "the file has no values to encrypt", position=Position(name))
    return document


def _whole(content: bytes) -> Document:
    """Wrap arbitrary bytes as the single value of a JSON document, as the SOPS binary format does."""
    text = f'{{\n\t"{_WHOLE}": ""\n}}\n'
    at = text.index('""')
    return Document(SourceText("", text), (Leaf((_WHOLE,), content.decode(errors="surrogateescape"), at, at + 2),))


def _form_named(name: str) -> Form | None:
    return next((form for suffix, form in _FORMS.items() if name.lower().endswith(suffix)), None)


def _form_like(text: str) -> Form:
    if _is_json(text):
        return JSON
    if re.search(r"^sops_\w+=", text, re.MULTILINE):
        return DOTENV
    return INI if re.search(r"^\[sops\]", text, re.MULTILINE) else YAML


def _is_json(text: str) -> bool:
    return text.lstrip().startswith("{")


def _places(part: Leaf | Comment) -> tuple[str, ...]:
    return tuple(map(place_of, part.places)) if isinstance(part, Comment) else (place_of(part.path),)


def _stashed(place: str, part: Leaf | Comment, value: Value) -> tuple[str, str, bytes]:
    return place, "comment" if isinstance(part, Comment) else type_of(value), counted(value)


def _comment(cipher: Cipher, comment: Comment) -> str | None:
    """Decrypt a comment, or return None if it is not a valid encrypted comment. The MAC does not cover comments.

    An encrypted value that was pasted into a comment is not decrypted, because it could contain several lines.
    """
    for place in _places(comment) if is_sealed(comment.text) and comment.text.endswith(",type:comment]") else ():
        try:
            return str(cipher.open(comment.text, place))
        except BrokenValueError:
            continue
    return None


def _plain(value: Value) -> bytes:
    """Return a decrypted value as the bytes that an application receives."""
    return str(value).lower().encode() if isinstance(value, bool) else counted(value)


def _shown(leaf: Leaf) -> str:
    return ".".join(leaf.path)
