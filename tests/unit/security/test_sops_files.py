"""Tests of decrypting, encrypting and editing SOPS files."""

from __future__ import annotations

import json
import re
import time

import pytest

from stackd.base.errors import StackdError
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.security.sops.metadata import EncryptionRules

NOW = "2026-05-01T12:00:00Z"
LATER = "2026-05-02T12:00:00Z"
ME, OTHER = age.new_identity(), age.new_identity()

YAML = b"""# of the shop
db:
    user: shop
    password: hunter2  # change it
    port: 5432
    ratio: 0.5
    on: true
    none: null
    empty: ""
    since: 2024-05-01T00:00:00Z
    pin: "0123"
hosts:
    - a.example.org
    - b.example.org
plain_unencrypted: [1, "two", {three: 3}]
key: |
    -----BEGIN KEY-----
    abc

    def
    -----END KEY-----
inline: {a: 1, b: "two, three", c: "x"}
"""
JSON = b'{\n\t"db": {"password": "hunter2", "port": 5432, "on": true, "none": null, "list": [1.5, "a\\n"]},\n\t"e": {}\n}\n'
DOTENV = b"# of the shop\nPASSWORD=hunter2\nKEY=a\\nb\nEMPTY=\nURL=http://x/?a=b\n"
INI = b"; of the shop\ntop = 1\n\n[db]\npassword = hunter2\nwith = `a;b`\n\n[web]\nhost = example.org\n"
BINARY = bytes(range(256)) * 3

FILES = {"db.yaml": YAML, "db.json": JSON, "db.env": DOTENV, "db.ini": INI, "db.key": BINARY}


def encrypted(name: str, content: bytes | None = None, **rules: object) -> bytes:
    content = FILES[name] if content is None else content
    wanted = EncryptionRules(**rules) if rules else None
    return encrypt(content, name, [age.recipient_of(ME), age.recipient_of(OTHER)], NOW, wanted)


def decrypted(data: bytes, name: str, identity: str = ME) -> bytes:
    file = EncryptedFile(data, name)
    key = file.data_key([identity])
    assert key is not None
    return file.open(key).content


def decryption_error(data: bytes, name: str) -> StackdError:
    with pytest.raises(StackdError) as caught:
        decrypted(data, name)
    return caught.value


@pytest.mark.parametrize("name", FILES)
def test_sops_file_can_be_decrypted_only_by_its_recipients(name: str) -> None:
    data = encrypted(name)
    assert b"hunter2" not in data
    assert EncryptedFile(data, name).data_key([age.new_identity()]) is None
    for identity in (ME, OTHER):
        assert decrypted(data, name, identity) == FILES[name]


@pytest.mark.parametrize("name", FILES)
def test_sops_file_keeps_keys_and_unencrypted_values_readable(name: str) -> None:
    data = encrypted(name)
    assert name != "db.yaml" or b'plain_unencrypted: [1, "two", {three: 3}]\n' in data
    if name != "db.key":
        assert re.search(rb"password|PASSWORD", data)


@pytest.mark.parametrize("name", FILES)
def test_editing_a_sops_file_keeps_the_ciphertext_of_unchanged_values(name: str) -> None:
    data = encrypted(name)
    file = EncryptedFile(data, name)
    key = file.data_key([ME])
    assert key is not None
    before = file.open(key).content
    after = file.with_content(key, before.replace(b"hunter2", b"hunter3"), LATER)
    assert decrypted(after, name) == before.replace(b"hunter2", b"hunter3")
    different = [(old, new) for old, new in zip(data.splitlines(), after.splitlines(), strict=True) if old != new]
    assert len(different) == (2 if name == "db.key" else 3), "the value, the time and the checksum"


def test_decrypted_sops_values_are_available_by_dotted_key_path() -> None:
    file = EncryptedFile(encrypted("db.yaml"), "db.yaml")
    values = file.open(file.data_key([ME]) or b"").values
    assert values["db.password"] == b"hunter2"
    assert (values["db.port"], values["db.on"], values["db.ratio"]) == (b"5432", b"true", b"0.5")
    assert values["key"].startswith(b"-----BEGIN KEY-----\nabc\n\ndef\n")
    assert "hosts" not in values


@pytest.mark.parametrize(
    ("rules", "legible"),
    [
        ({"encrypted_suffix": "word"}, {"user: shop", "port: 5432"}),
        ({"encrypted_regex": "^(password|key)$"}, {"user: shop", "port: 5432"}),
        ({"unencrypted_regex": "^(user|port)$"}, {"user: shop", "port: 5432"}),
        ({"unencrypted_suffix": "ser"}, {"user: shop"}),
    ],
)
@pytest.mark.parametrize("sealed_only", [False, True])
def test_sops_suffix_and_regex_rules_select_the_encrypted_values(
    rules: dict[str, str], legible: set[str], sealed_only: bool
) -> None:
    data = encrypted("db.yaml", mac_only_encrypted=sealed_only, **rules)
    assert all(line.encode() in data for line in legible)
    assert b"hunter2" not in data
    assert decrypted(data, "db.yaml") == YAML
    changed = data.replace(b"user: shop", b"user: evil")
    if sealed_only:
        assert b"user: evil" in decrypted(changed, "db.yaml")
    else:
        assert decryption_error(changed, "db.yaml").code == "secret.file.changed"


def test_sops_plaintext_value_that_must_be_encrypted_is_rejected_with_mac_only_encrypted() -> None:
    data = encrypted("db.yaml", mac_only_encrypted=True, encrypted_regex="^(password|more)$")
    added = data.replace(b"db:\n", b"db:\n    more: evil\n")
    error = decryption_error(added, "db.yaml")
    assert error.code == "secret.file.changed"
    assert (error.position and error.position.line) == 3
    assert "evil" not in error.message


LINES = [number for number, line in enumerate(encrypted("db.yaml").splitlines()) if b"ENC[" in line and b"mac:" not in line]


@pytest.mark.parametrize("number", LINES)
def test_sops_file_with_a_value_removed_is_rejected(number: int) -> None:
    lines = encrypted("db.yaml").splitlines(keepends=True)
    is_comment = b"#ENC" in lines[number] and b": ENC" not in lines[number]
    data = b"".join((*lines[:number], *lines[number + 1 :]))
    if is_comment:
        assert b"hunter2" in decrypted(data, "db.yaml")
    else:
        assert decryption_error(data, "db.yaml").code == "secret.file.changed"


def test_sops_value_moved_to_another_key_is_rejected_with_its_line() -> None:
    lines = encrypted("db.yaml").splitlines(keepends=True)
    user, password = (next(line for line in lines if line.strip().startswith(name)) for name in (b"user", b"password"))
    stolen = password.split(b"ENC[")[0] + b"ENC[" + user.split(b"ENC[")[1]
    data = b"".join(lines).replace(password, stolen)
    error = decryption_error(data, "db.yaml")
    assert (error.code, error.position and error.position.line) == ("secret.file.changed", 4)
    assert '"db.password"' in error.message


def test_sops_file_with_swapped_list_items_is_rejected() -> None:
    data = encrypted("db.yaml")
    first, second = re.findall(rb"- (ENC\[[^\n]*)\n", data)[:2]
    data = data.replace(first, b"?").replace(second, first).replace(b"?", second)
    assert decryption_error(data, "db.yaml").code == "secret.file.changed"


@pytest.mark.parametrize("name", FILES)
def test_sops_file_truncated_at_any_offset_is_rejected(name: str) -> None:
    data = encrypted(name)
    start = data.index(b"ENC[") + 30
    last = data.rindex(b",tag:")  # the MAC's tag; the rest of the file does not affect the values
    for end in range(start, last, 97):
        assert decryption_error(data[:end], name).code in ("secret.file.damaged", "secret.file.changed", "spec.yaml.syntax")


def test_sops_value_replayed_from_an_older_version_of_the_file_is_rejected() -> None:
    data = encrypted("db.yaml")
    file = EncryptedFile(data, "db.yaml")
    key = file.data_key([ME]) or b""
    after = file.with_content(key, file.open(key).content.replace(b"hunter2", b"hunter3"), LATER)
    old, new = (next(line for line in one.splitlines() if b"password" in line) for one in (data, after))
    assert decryption_error(after.replace(new, old), "db.yaml").code == "secret.file.changed"


@pytest.mark.parametrize(
    ("section", "code", "said"),
    [
        ({"pgp": [{"enc": "x", "fp": "y"}]}, "secret.file.unsupported", "PGP"),
        ({"key_groups": [{"age": []}, {"age": []}]}, "secret.file.unsupported", "groups"),
        ({"age": [{"recipient": "age1x", "enc": "x"}], "mac": ""}, "secret.file.damaged", "mac"),
    ],
)
def test_unsupported_or_invalid_sops_metadata_is_rejected_with_the_reason(
    section: dict[str, object], code: str, said: str
) -> None:
    whole = {"mac": "x", "lastmodified": NOW, **section}
    for name, value in section.items():
        if name == "key_groups":
            whole[name] = [{"age": [{"recipient": "a", "enc": "x"}]}] * len(value)
    with pytest.raises(StackdError) as caught:
        EncryptedFile(json.dumps({"a": "ENC[x]", "sops": whole}).encode(), "db.json")
    assert caught.value.code == code
    assert said in caught.value.message


def test_sops_regex_rule_with_catastrophic_backtracking_is_not_evaluated() -> None:
    data = encrypted("db.yaml", mac_only_encrypted=True, encrypted_regex="^password$")
    evil = data.replace(b"^password$", b"^(p+)+$").replace(b"user:", b"p" * 40 + b"x:")
    assert decryption_error(evil, "db.yaml").code == "secret.file.unsupported"


def test_encrypting_an_already_encrypted_sops_file_fails() -> None:
    for name in FILES:
        with pytest.raises(StackdError, match="already"):
            encrypted(name, encrypted(name))


@pytest.mark.parametrize(
    ("text", "line"),
    [(b"a: &x 1\nb: *x\n", 2), (b"- a\n- b\n", 1), (b"a: 1\n3: b\n", 2), (b"a: !!binary aGk=\n", 1), (b"just text\n", 1)],
)
def test_yaml_that_sops_cannot_represent_is_rejected_with_its_line(text: bytes, line: int) -> None:
    with pytest.raises(StackdError) as caught:
        encrypted("db.yaml", text)
    assert caught.value.code == "secret.file.damaged"
    assert caught.value.position is not None
    assert caught.value.position.line == line


def test_invalid_age_key_error_does_not_include_the_key() -> None:
    with pytest.raises(StackdError) as caught:
        age.recipient_of(ME[:-3])
    assert ME[:30] not in str(caught.value)
    assert caught.value.code == "security.age.key"


LONG = 300_000


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.ini", "a" + " " * LONG),
        ("a.ini", "a = " + " " * LONG + "x"),
        ("a.ini", "a=1\n" * LONG),
        ("a.yaml", "{a: " * LONG),
        ("a.yaml", "[ " * LONG),
        ("a.yaml", "- " * LONG),
        ("a.yaml", "a: 1 # c\n" * LONG),
        ("a.json", '{"a":' * LONG),
        ("a.json", '{"a": ' + "1" * LONG + "}"),
        ("a.env", "\n" * LONG),
    ],
)
def test_sops_parser_rejects_pathological_input_quickly(name: str, text: str) -> None:
    began = time.process_time()
    with pytest.raises(StackdError):
        EncryptedFile(text.encode(), name)
    assert time.process_time() - began < 5, "some of these once took minutes"


@pytest.mark.parametrize(
    ("name", "content"),
    [
        *(("a.yaml", f"pin: {text}\n") for text in ("0123", "1.10", "12e345", "1_000", "0x1F", "True", "2024-01-31", "9" * 23)),
        ("a.yaml", f"pin: {2**63}\n"),
        ("a.json", '{"pin": 1e3}'),
        ("a.json", f'{{"pin_unencrypted": {2**53 + 1}}}'),
        ("a.yaml", "pin_unencrypted: 2024-1-1\n"),
        ("a.yaml", "db:\n  pin: one\n  pin: two\n"),
        ("a.yaml", "  pin: indented\n"),
        ("a.yaml", "a: one\n---\n{pin: two}\n"),
        ("a.ini", '[db]\n"pin" = one\n'),
        ("a.env", "pin=one\npin=two\n"),
        ("a.ini", "[db]\npin = one\npin = two\n"),
        ("a.ini", "[db]\npin = one#two\n"),
    ],
)
def test_value_that_sops_encryption_would_alter_is_refused_without_printing_it(name: str, content: str) -> None:
    with pytest.raises(StackdError, match=r'cannot encrypt ".*pin') as refused:
        encrypt(content.encode(), name, [age.recipient_of(ME)], NOW)
    assert refused.value.code == "secret.file.lossy"
    assert refused.value.position is not None
    assert (refused.value.position.line > 0, refused.value.position.text) == (True, "")


def test_editing_a_sops_file_refuses_a_value_that_encryption_would_alter() -> None:
    file = EncryptedFile(encrypted("a.yaml", b"pin: 83\n"), "a.yaml")
    with pytest.raises(StackdError, match="spelled differently"):
        file.with_content(file.data_key([ME]) or b"", b"pin: 0123\n", LATER)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.ini", b'[db]\na = "x # y"\nb = \'x\'\nc = ""\nd = """x\ny"""\n'),
        ("a.env", "A=x\u2028y\r\nB=\x0c\r\n".encode()),
        ("a.yaml", b"mode_unencrypted: 0644\na: x\n---\nb: z\n...\n"),
    ],
)
def test_quotes_separators_and_multiple_yaml_documents_survive_sops_encryption(name: str, content: bytes) -> None:
    assert decrypted(encrypted(name, content), name) == content


def test_forged_sops_comment_cannot_inject_an_item_into_a_yaml_list() -> None:
    """SOPS stores a comment in a list as an item that the MAC doesn't cover."""
    data = encrypted("a.yaml", b"hosts:\n  # a comment\n  - |\n    x\n    - injected\n")
    comment, value = re.findall(rb"ENC\[.*?\]", data)[:2]
    assert decrypted(data.replace(b"#" + comment, b"- " + comment), "a.yaml").startswith(b"hosts:\n  # a comment\n")
    for forged in (value.replace(b"type:str", b"type:comment"), comment.replace(b"data:", b"data:AAAA")):
        with pytest.raises(StackdError, match="comment in a list was changed"):
            decrypted(data.replace(b"#" + comment, b"- " + forged), "a.yaml")


def test_decryption_error_points_out_a_comment_after_an_encrypted_value() -> None:
    data = encrypted("a.env", b"TITLE=x\n").replace(b"]\n", b"] # checked\n", 1)
    assert "has spaces or a comment next to its encrypted value" in decryption_error(data, "a.env").message


def test_encryption_error_points_out_a_no_break_space_after_a_key() -> None:
    with pytest.raises(StackdError) as error:
        encrypted("a.yaml", "title:\u00a0x\n".encode())
    assert "no-break space" in (error.value.hint or "")


def test_file_with_more_values_than_can_be_decrypted_is_not_encrypted(monkeypatch) -> None:
    monkeypatch.setattr("stackd.security.sops.file.MAX_SEPARATORS", 100)
    few, many = ("".join(f"K{number}=v\n" for number in range(count)).encode() for count in (5, 25))
    file = EncryptedFile(encrypt(few, "db.env", [age.recipient_of(ME)], NOW), "db.env")
    with pytest.raises(StackdError, match="cannot encrypt the file: it has too many values"):
        encrypt(many, "db.env", [age.recipient_of(ME)], NOW)
    with pytest.raises(StackdError, match="cannot encrypt the file: it has too many values"):
        file.with_content(file.data_key([ME]), many, LATER)
