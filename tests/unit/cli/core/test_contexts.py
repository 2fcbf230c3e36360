"""Tests of how the CLI selects a daemon: sockets, remote managers, contexts and user tokens."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.api.cluster import IssuedUser, IssueRestrictedUserRequest
from stackd.api.transport.client import Client
from stackd.api.transport.contexts import (
    Context,
    context_path,
    encode_context,
    encode_token,
    load_context,
    parse_context,
    read_context,
)
from stackd.api.views import UserView
from stackd.base.errors import NotFound, StackdError
from stackd.base.time import HOUR, Duration, Instant
from stackd.cli.core.invocation import Invocation
from stackd.engine.state.values import UserRole
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeKey, UserIdentity
from tests.support.fakes.cli_runner import NOW, CliRunner
from tests.support.fakes.control_service import a_rotation

SOCKET = "unix:///run/stackd.sock"


@pytest.fixture(scope="module")
def ann() -> Context:
    """Return a context whose certificate is valid for one hour from the tests' fixed time."""
    signer, key = CertificateAuthority.create(NOW), NodeKey.create()
    identity = UserIdentity("ann", UserRole.VIEWER, "cluster1")
    certificate = signer.issue(key.request(), identity, NOW, Duration(HOUR))
    return Context(
        name="ann",
        role="viewer",
        managers=("10.0.0.1:2377", "10.0.0.2:2377"),
        certificate=certificate.decode(),
        key=key.pem().decode(),
        roots=signer.root.pem.decode(),
    )


@pytest.fixture
def home(tmp_path: Path, ann: Context, stackd: CliRunner) -> Path:
    """Create a home directory with the context `shop`, and clear $STACKD_HOST and $STACKD_CONTEXT."""
    path = tmp_path / ".config" / "stackd" / "contexts" / "shop.json"
    path.parent.mkdir(parents=True)
    path.touch(mode=0o600)
    path.write_text(encode_context(ann))
    stackd.environment = {"HOME": str(tmp_path), "STACKD_DATA_DIR": "/data"}
    return tmp_path


NEW_ROOTS = CertificateAuthority.create(NOW).root.pem.decode()


def hosts(stackd: CliRunner, *arguments: str, **environment: str) -> list[str]:
    """Run `service ls` and return the addresses that it connects to."""
    stackd.environment |= environment
    stackd.control.hosts.clear()
    ended = stackd("service", "ls", *arguments)
    assert ended.code == 0, ended.err
    return stackd.control.hosts


def test_cli_connects_to_the_local_daemon_by_default(stackd: CliRunner, home: Path) -> None:
    assert hosts(stackd) == ["unix:///data/stackd.sock"]
    assert hosts(stackd, STACKD_HOST=SOCKET) == [SOCKET]
    assert hosts(stackd, "--host", "unix:///other") == ["unix:///other"]
    assert stackd.control.material is None


@pytest.mark.parametrize("by", ["name", "path", "environment", "token"])
def test_cli_connects_to_the_managers_in_a_credentials_file_with_its_client_certificate(
    stackd: CliRunner, home: Path, ann: Context, by: str
) -> None:
    managers = ["tcp://10.0.0.1:2377", "tcp://10.0.0.2:2377"]
    match by:
        case "name":
            assert hosts(stackd, "--context", "shop") == managers
        case "path":
            assert hosts(stackd, "--context", str(context_path("shop", stackd.environment))) == managers
        case "token":
            assert hosts(stackd, STACKD_CONTEXT=encode_token(ann)) == managers
        case _:
            assert hosts(stackd, STACKD_CONTEXT="shop") == managers
    assert stackd.control.material == ann.material(NOW)


def test_host_and_context_options_override_the_environment(stackd: CliRunner, home: Path) -> None:
    assert hosts(stackd, "--context", "shop", STACKD_HOST=SOCKET)[0] == "tcp://10.0.0.1:2377"
    assert hosts(stackd, "--host", SOCKET, STACKD_CONTEXT="shop") == [SOCKET]


def test_cli_connects_to_a_tcp_host_with_the_certificate_from_the_selected_credentials(stackd: CliRunner, home: Path) -> None:
    assert hosts(stackd, "--host", "tcp://10.0.0.9", "--context", "shop") == ["tcp://10.0.0.9"]
    assert stackd.control.material is not None
    assert hosts(stackd, "--host", "tcp://10.0.0.8", STACKD_CONTEXT="shop") == ["tcp://10.0.0.8"]
    assert hosts(stackd, STACKD_HOST="tcp://10.0.0.7", STACKD_CONTEXT="shop") == ["tcp://10.0.0.7"]


def test_remote_access_credentials_combined_with_a_unix_socket_are_a_usage_error(stackd: CliRunner, home: Path) -> None:
    assert stackd("service", "ls", "--host", SOCKET, "--context", "shop").code == 64


def test_expired_client_certificate_is_rejected_before_the_cli_connects(stackd: CliRunner, home: Path, ann: Context) -> None:
    with pytest.raises(StackdError) as expired:
        ann.material(Instant(NOW + 2 * HOUR))
    assert expired.value.code == "cli.context.expired"


def test_load_context_rejects_a_missing_or_invalid_file(stackd: CliRunner, home: Path) -> None:
    with pytest.raises(NotFound) as missing:
        load_context("nothing", stackd.environment)
    assert missing.value.code == "cli.context.unknown"
    path = context_path("shop", stackd.environment)
    for content in ("", "{}", path.read_text().replace('"Context"', '"Stack"')):
        path.write_text(content)
        with pytest.raises(StackdError) as damaged:
            load_context("shop", stackd.environment)
        assert damaged.value.code == "cli.context.damaged"


def test_context_errors_name_a_wrong_kind_and_a_file_in_the_current_directory(
    stackd: CliRunner, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = context_path("shop", stackd.environment)
    path.write_text(path.read_text().replace('"Context"', '"Stack"'))
    with pytest.raises(StackdError, match='its kind is "Stack"'):
        load_context("shop", stackd.environment)
    monkeypatch.chdir(path.parent)
    with pytest.raises(NotFound) as missing:
        load_context("shop.json", stackd.environment)
    assert "--context ./shop.json" in (missing.value.hint or "")


def test_load_context_rejects_a_truncated_or_corrupt_user_token(ann: Context) -> None:
    token = encode_token(ann)
    assert load_context(f"{token}\n", {}) == ann
    for broken in (token[:-30], token[:40], "STKU-1-", f"{token[:60]}*{token[61:]}", f"STKU-1-{token}"):
        with pytest.raises(StackdError) as damaged:
            load_context(broken, {})
        assert damaged.value.code == "cli.context.damaged"
        assert token not in str(damaged.value)


def test_token_issued_for_a_user_decodes_to_credentials_with_a_private_key(stackd: CliRunner, ann: Context) -> None:
    stackd.control.issued = IssuedUser(certificate=ann.certificate.encode(), roots=b"roots", managers=("10.0.0.3:2377",))
    ended = stackd("cluster", "ca", "user", "ci", "--role", "deployer", "--token")
    context = load_context(ended.out, {})
    assert (context.name, context.role, context.managers) == ("ci", "deployer", ("10.0.0.3:2377",))
    assert NodeKey.load(context.key.encode()).request()


def test_context_file_readable_by_other_users_is_rejected(stackd: CliRunner, home: Path) -> None:
    context_path("shop", stackd.environment).chmod(0o644)
    ended = stackd("service", "ls", "--context", "shop")
    assert ended.code == 1
    assert "error[cli.context.open]" in ended.err


def test_ca_rotation_by_a_remote_user_replaces_the_credentials_file_of_that_user(stackd: CliRunner, home: Path) -> None:
    path = context_path("shop", stackd.environment)
    former = read_context(path)
    stackd.control.user_list = [UserView(name="ann", role="viewer", created_at=None)]
    stackd.control.issued = IssuedUser(
        certificate=former.certificate.encode(), roots=NEW_ROOTS.encode(), managers=("10.0.0.3:2377",)
    )
    ended = stackd("cluster", "ca", "rotate", "--detach", "--context", "shop")
    assert ended.err == f"updated context {path}\n"
    request = next(one for one in stackd.control.requests if isinstance(one, IssueRestrictedUserRequest))
    assert (request.name, request.role, request.life_seconds) == ("ann", UserRole.VIEWER, 3600)
    present = read_context(path)
    assert (present.roots, present.managers) == (NEW_ROOTS, ("10.0.0.3:2377",))
    assert NodeKey.load(present.key.encode()).request()
    assert present.key != former.key
    assert path.stat().st_mode & 0o777 == 0o600


def with_a_token(stackd: CliRunner, ann: Context, *, host: str = "") -> str:
    """Put a user token, and optionally a manager address, in the environment, and set up its reissue. Return the token."""
    former = encode_token(ann)
    stackd.environment = {"STACKD_CONTEXT": former} | ({"STACKD_HOST": host} if host else {})
    stackd.control.user_list = [UserView(name="ann", role="viewer", created_at=None)]
    stackd.control.issued = IssuedUser(
        certificate=ann.certificate.encode(), roots=NEW_ROOTS.encode(), managers=("10.0.0.3:2377",)
    )
    return former


def test_ca_rotate_with_a_user_token_prints_a_replacement_token(stackd: CliRunner, ann: Context) -> None:
    former = with_a_token(stackd, ann, host="tcp://10.0.0.1")
    stackd.control.rotations = [a_rotation("n0de5m1q0x8c2z7b4n6a9s1d3"), None]
    ended = stackd("cluster", "ca", "rotate")
    token = ended.out.strip()
    present = load_context(token, {})
    assert (token != former, present.name, present.roots, present.managers) == (True, "ann", NEW_ROOTS, ("10.0.0.3:2377",))
    assert ended.err.startswith("the user token of ann stops working when the rotation ends; replace it with this new token\n")
    assert ended.err.endswith("all nodes use the new root\nEvery node uses the new root certificate (r00t).\n")
    assert set(stackd.control.hosts) == {"tcp://10.0.0.1"}
    assert stackd.control.material == present.material(NOW)  # the wait uses the new certificate, which survives the rotation


def test_ca_rotate_json_includes_the_new_token_on_detach_or_timeout(stackd: CliRunner, ann: Context) -> None:
    with_a_token(stackd, ann)
    stackd.control.rotations = [a_rotation("n0de5m1q0x8c2z7b4n6a9s1d3")] * 9
    for arguments, code in ((("--detach",), 0), (("--timeout", "1ms"), 4)):
        ended = stackd("cluster", "ca", "rotate", "-o", "json", *arguments)
        assert ended.code == code, ended.err
        assert load_context(json.loads(ended.out)["token"], {}).roots == NEW_ROOTS


def test_context_repr_omits_the_private_key(ann: Context) -> None:
    assert "PRIVATE KEY" not in repr(ann)


def test_client_rejects_an_invalid_address_or_tcp_without_a_certificate() -> None:
    for host, code in (("http://here", "api.host.bad"), ("tcp://10.0.0.1", "api.host.no_certificate")):
        with pytest.raises(StackdError) as refused:
            Client(host)
        assert refused.value.code == code


@pytest.mark.parametrize("text", ["-v", "a@-v", "ssh://-v", "host -v", "host\n", "$(x)@host", "a;b", "ssh://%2dv@host", ""])
def test_context_or_token_with_more_than_an_ssh_destination_is_refused(ann: Context, text: str) -> None:
    for encode in (encode_context, encode_token):
        with pytest.raises(StackdError, match="USER@HOST"):
            parse_context(encode(replace(ann, ssh=(text,))).encode(), "the input")


@pytest.mark.parametrize("destination", ["prod", "ann@corp@a.test", "root@2001:db8::1", "ssh://root@[2001:db8::1]:2222"])
def test_context_add_switches_between_ssh_and_an_address(stackd: CliRunner, home: Path, destination: str) -> None:
    path = context_path("shop", stackd.environment)
    stackd("context", "add", "shop", str(path), "--force", "--ssh", destination)
    assert f"through ssh to {destination}" in stackd("context", "ls").out
    stackd("context", "add", "shop", str(path), "--force", "--address", "a.test")
    assert (read_context(path).managers[0], read_context(path).ssh) == ("a.test:2377", ())


@pytest.mark.parametrize(
    ("reached", "options", "first"),
    [
        ("203.0.113.7:2377", (), "203.0.113.7:2377"),
        ("127.0.0.1:9000", (), "10.0.0.3:3377"),
        ("203.0.113.7:2377", ("--address", "a.test"), "a.test:3377"),
    ],
)
def test_new_user_gets_the_address_that_has_worked(stackd, home, ann, monkeypatch, reached, options, first) -> None:
    monkeypatch.setattr(Invocation, "reached", lambda _: (reached, ""))
    stackd.control.issued = IssuedUser(certificate=b"", roots=ann.roots.encode(), managers=("10.0.0.3:3377",))
    token = stackd("user", "add", "ci", "--role", "viewer", "--token", "--context", "shop", *options).out
    managers = load_context(token, {}).managers
    assert (managers[0], managers[-1]) == (first, "10.0.0.3:3377")
