"""The Debian package takes over the units and the command of a pip installation, and loses no setting."""

from pathlib import Path

import pytest

from stackd.cli.commands.host.pip_migration import migrate
from stackd.cli.commands.host.unit_file import PROGRAM_ON_PATH, shutdown_unit_text, unit_text

PIP_PROGRAM = ("/usr/local/bin/stackd",)

PIP_UNIT = """\
[Unit]
Description=stackd: runs what a git repository says on a cluster of container hosts
Wants=network-online.target
After=network-online.target docker.service time-sync.target

[Service]
Type=exec
# a comment
EnvironmentFile=-/etc/default/stackd
ExecStart=/opt/stackd/bin/stackd daemon --data-dir /var/lib/stackd --log-level info $STACKD_OPTIONS
KillMode=process
"""


@pytest.fixture
def units(tmp_path):
    """The unit directory of a system in which the service is enabled."""
    wanted = tmp_path / "etc/systemd/system/multi-user.target.wants"
    wanted.mkdir(parents=True)
    (wanted / "stackd.service").symlink_to("/etc/systemd/system/stackd.service")
    return wanted.parent


def enabled_unit(units):
    return str((units / "multi-user.target.wants/stackd.service").readlink())


@pytest.mark.parametrize(
    "program", [PIP_PROGRAM, PROGRAM_ON_PATH, ("/srv/my tools/stackd",), ("/opt/stackd/bin/python", "-P", "-m", "stackd.cli")]
)
def test_migration_to_the_debian_package_replaces_generated_units_and_keeps_the_service_enabled(tmp_path, units, program):
    (units / "stackd.service").write_text(unit_text(program))
    (units / "stackd-shutdown.service").write_text(shutdown_unit_text(program))
    assert len(list(migrate(tmp_path))) == 2
    assert sorted(path.name for path in units.glob("stackd*")) == [
        "stackd-shutdown.service.dpkg-old",
        "stackd.service.dpkg-old",
    ]
    assert enabled_unit(units) == "/usr/lib/systemd/system/stackd.service"
    assert list(migrate(tmp_path)) == []


def test_edited_systemd_unit_keeps_its_settings_and_runs_the_debian_packages_executable(tmp_path, units):
    edited = PIP_UNIT.replace("/var/lib/stackd", "/srv/stackd")
    (units / "stackd.service").write_text(edited)
    assert "has your own settings" in "".join(migrate(tmp_path))
    assert (units / "stackd.service").read_text() == edited.replace("/opt/stackd/bin/stackd", "/usr/bin/stackd")
    assert enabled_unit(units) == "/etc/systemd/system/stackd.service"
    assert list(migrate(tmp_path)) == []


def test_systemd_drop_in_with_the_pip_executable_is_changed_to_run_the_packaged_one(tmp_path, units):
    drop_in = units / "stackd.service.d/override.conf"
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]\nExecStart=\nExecStart=/opt/stackd/bin/stackd daemon --data-dir /srv/stackd\n")
    list(migrate(tmp_path))
    assert drop_in.read_text() == "[Service]\nExecStart=\nExecStart=/usr/bin/stackd daemon --data-dir /srv/stackd\n"


def test_masked_systemd_unit_stays_masked_after_migration_to_the_debian_package(tmp_path, units):
    (units / "stackd.service").symlink_to("/dev/null")
    assert list(migrate(tmp_path)) == []
    assert (units / "stackd.service").is_symlink()


def test_pip_installed_command_becomes_a_symlink_to_the_debian_packages_executable(tmp_path):
    command = tmp_path / "usr/local/bin/stackd"
    command.parent.mkdir(parents=True)
    command.symlink_to("/opt/gone/bin/stackd")
    assert len(list(migrate(tmp_path))) == 1
    assert command.readlink() == Path("/usr/bin/stackd")
    assert command.with_suffix(".dpkg-old").readlink() == Path("/opt/gone/bin/stackd")
    assert list(migrate(tmp_path)) == []


def test_host_without_a_pip_installation_is_not_changed(tmp_path):
    assert list(migrate(tmp_path)) == []
    assert list(tmp_path.iterdir()) == []
