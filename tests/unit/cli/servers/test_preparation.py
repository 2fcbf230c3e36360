"""What the installer decides about a server. tests/integration/install/test_new_servers.py runs it on real systems."""

import subprocess
from types import SimpleNamespace

import click
import pytest
from msgspec.structs import replace

from stackd import __version__
from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.cluster import init_server
from stackd.cli.commands.launch.target import LAUNCH
from stackd.cli.servers import preparation
from stackd.cli.servers.installation import Installation
from stackd.cli.servers.options import InstallOptions
from stackd.cli.servers.server import STOPPED
from stackd.cli.servers.system import System, survey

BARE = System(distribution="debian", release="13", architecture="amd64", has_systemd=True)
AGREED = InstallOptions(is_agreed=True)


def run_here(*command, stdin=""):
    data = stdin.encode() if isinstance(stdin, str) else stdin
    done = subprocess.run(command, input=data, capture_output=True, check=False)
    return subprocess.CompletedProcess(command, done.returncode, f"Welcome {done.stdout.decode()}", done.stderr.decode())


@pytest.fixture
def server(monkeypatch):
    server = SimpleNamespace(destination="root@east", purpose=LAUNCH, system=BARE, state=STOPPED, installed=[])
    server.ssh = SimpleNamespace(run=run_here)
    server.check_root = server.check_way_to_manager = lambda: None
    server.local_state = lambda: (server.state, "")
    monkeypatch.setattr(preparation, "survey", lambda _: server.system)
    monkeypatch.setattr(Installation, "prepare", lambda _: None)
    monkeypatch.setattr(Installation, "install", lambda self: server.installed.extend(parts_of(self)))
    return server


def parts_of(installation):
    if installation.payload:
        yield installation.payload.version
    if installation.has_docker:
        yield "docker"
    yield from installation.tools


def prepare(server, options=AGREED, **settings):
    return preparation.prepare_first_server(server, options, **{"is_attended": False, "check_first": lambda: None} | settings)


@pytest.mark.parametrize(
    ("facts", "state", "installed"),
    [
        ({}, STOPPED, [__version__, "docker"]),
        ({"distribution": "ubuntu", "release": "24.04", "architecture": "arm64"}, STOPPED, [__version__, "docker"]),
        ({"has_docker": True}, STOPPED, [__version__]),
        ({"has_stackd": True}, STOPPED, ["docker"]),
        ({"has_stackd": True}, "manager", []),
        ({"has_stackd": True, "has_docker": True}, STOPPED, []),
        ({"has_stackd": True, "distribution": "fedora"}, STOPPED, []),
        ({"missing_tools": "wireguard-tools xz-utils "}, STOPPED, [__version__, "docker", "wireguard-tools", "xz-utils"]),
        ({"missing_tools": "wireguard-go xz-utils ", "has_docker": True}, STOPPED, [__version__, "wireguard-go"]),
        ({"missing_tools": "wireguard-tools ", "has_stackd": True, "has_docker": True}, STOPPED, []),
        ({"has_stackd": True, "has_docker": True, "has_docker_snap": True}, "manager", []),
    ],
)
def test_only_what_is_missing_is_installed(server, facts, state, installed):
    server.system = replace(BARE, **facts)
    server.state = state
    assert prepare(server)
    assert server.installed == installed


def test_the_list_names_each_tool_and_the_ports(server, capsys):
    tools = ["wireguard-tools", "wireguard-go", "drbd-utils", "apparmor", "xz-utils"]
    server.system = replace(BARE, missing_tools=" ".join(tools))
    prepare(server, dry_run=True)
    said = capsys.readouterr().err
    assert [word for word in (*tools, "2377", "2378", "2379", "443") if word not in said] == []


@pytest.mark.parametrize("has_stackd", [False, True])
def test_docker_from_the_snap_is_refused(server, has_stackd):
    server.system = replace(BARE, has_stackd=has_stackd, has_docker=True, has_docker_snap=True)
    with pytest.raises(Refused, match="from the snap") as raised:
        prepare(server)
    assert "snap remove docker" in raised.value.hint
    assert server.installed == []


def test_survey_finds_the_snap_only_if_its_docker_comes_first(server, tmp_path, monkeypatch):
    for folder in ("snap/bin", "bin"):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "docker").touch(0o755)
    for first, is_snap in (("snap/bin", True), ("bin", False)):
        monkeypatch.setenv("PATH", f"{tmp_path / first}:{tmp_path}/snap/bin:/usr/bin:/bin")
        assert survey(server).has_docker_snap is is_snap


def test_the_words_of_a_server_that_refuses_the_login_are_shown(server):
    words = 'Please login as the user "ubuntu"'
    server.ssh.run = lambda *command, stdin: subprocess.CompletedProcess(command, 142, f"{words}\n\n", "Warning: new host key")
    with pytest.raises(StackdError, match=words):
        survey(server)


def test_a_failed_cheap_check_installs_nothing(server):
    def fail():
        raise Refused("launch.git", "unreadable")

    with pytest.raises(Refused, match="unreadable"):
        prepare(server, check_first=fail)
    assert server.installed == []


@pytest.mark.parametrize(
    ("failure", "installs"), [("could not read Username", False), ("Could not resolve host: git.test", True)]
)
def test_init_installs_nothing_for_a_repository_that_refuses_it(stackd, server, monkeypatch, failure, installs):
    def stop():
        raise Refused("cli.declined", "the test ends here")

    server.close = lambda: None
    server.node_state = stop
    monkeypatch.setattr(init_server, "Server", lambda *_: server)
    monkeypatch.setattr(init_server, "try_reading", lambda *_: StackdError("source.git.failed", failure))
    done = stackd("cluster", "init", "--server", "root@east", "--install", "--git", "https://git.test/ops.git")
    assert bool(server.installed) is installs
    assert ("--token-file" in done.err) is not installs


def test_docker_can_be_declined(server, capsys):
    prepare(server, wants_docker=False)
    assert server.installed == [__version__]
    assert "Docker" not in capsys.readouterr().err


def test_nothing_is_installed_without_consent(server, monkeypatch, capsys):
    assert not prepare(server, dry_run=True)
    assert "bypass ufw" in " ".join(capsys.readouterr().err.split())
    with pytest.raises(Refused) as raised:
        prepare(server, InstallOptions())
    assert "--install" in raised.value.hint
    monkeypatch.setattr(click, "confirm", lambda *_, **__: False)
    with pytest.raises(Refused, match="nothing was changed"):
        prepare(server, InstallOptions(), is_attended=True)
    assert server.installed == []
    monkeypatch.setattr(click, "confirm", lambda *_, **__: True)
    prepare(server, InstallOptions(), is_attended=True)
    assert server.installed


@pytest.mark.parametrize(
    ("facts", "said"),
    [
        ({"distribution": "rocky", "release": "9.4"}, "runs rocky 9.4"),
        ({"release": "11"}, "runs debian 11"),
        ({"distribution": "ubuntu", "release": "22.04"}, "runs ubuntu 22.04"),
        ({"architecture": "armhf"}, "is armhf"),
        ({"has_systemd": False}, "systemd"),
    ],
)
def test_other_systems_get_instructions(server, facts, said):
    server.system = replace(BARE, **facts)
    with pytest.raises(Refused, match=said) as raised:
        prepare(server)
    assert "with pip" in raised.value.hint
    assert server.installed == []


@pytest.mark.parametrize(
    ("name", "architecture", "said"), [("stackd", "amd64", ""), ("stackd", "arm64", "is for arm64"), ("vim", "amd64", "is not")]
)
def test_package_file_is_judged_by_its_fields(server, tmp_path, name, architecture, said):
    fields = f"Maintainer: test\nPackage: {name}\nVersion: 1.7.0~dev0\nArchitecture: {architecture}\n"
    server.ssh.run = lambda *_, stdin: SimpleNamespace(stdout=stdin.decode())
    (tmp_path / "file").write_text(fields)
    options = InstallOptions(True, tmp_path / "file")
    if said:
        with pytest.raises(Refused, match=said):
            prepare(server, options)
        assert server.installed == []
    else:
        prepare(server, options)
        assert server.installed == ["1.7.0.dev0", "docker"]


def test_survey_runs_in_a_plain_shell_after_a_greeting(server):
    system = survey(server)
    assert system.distribution
    assert system.architecture


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("launch --install", "require --server"),
        ("cluster init --no-docker", "requires --server"),
        ("cluster init --server root@east --git https://git.test/ops.git --manage-cluster", "cannot be combined"),
        ("cluster init --server root@east --git file:///srv/ops", "not allowed"),
    ],
)
def test_options_that_would_have_no_effect_are_refused_before_ssh(stackd, monkeypatch, arguments, said):
    monkeypatch.setattr("stackd.cli.servers.server.SshConnection", None)
    assert said in stackd(*arguments.split()).err
