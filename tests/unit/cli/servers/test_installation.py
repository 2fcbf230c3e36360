"""Fetching a built package from a server whose login prints text of its own."""

import subprocess
from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.launch.target import LAUNCH
from stackd.cli.servers import installation
from stackd.cli.servers.installation import Installation
from stackd.cli.servers.payload import Payload

SOURCE = Payload("source", "2.0.0", b"source", "c0ffee")
PACKAGE = b"!<arch>\ndebian-binary" + bytes(range(256)) * 1000


@pytest.fixture
def built(tmp_path, monkeypatch):
    def run(*command):
        return f"Welcome {server.damage(subprocess.check_output(command, text=True))}\nGoodbye\n"

    server = SimpleNamespace(destination="root@east", purpose=LAUNCH, run=run, damage=str)
    monkeypatch.setattr(installation, "_WORK", str(tmp_path))
    (tmp_path / f"{SOURCE.digest}.deb").write_bytes(PACKAGE)
    return Installation(server, SOURCE)


def test_the_built_package_arrives_whole_with_its_version_and_commit(built):
    assert built.fetch_package() == Payload("package", "2.0.0", PACKAGE, "c0ffee")


@pytest.mark.parametrize("length", [0, 1000, 1001])
def test_a_truncated_package_is_refused(built, length):
    built.server.damage = lambda text: text[:length]
    with pytest.raises(StackdError, match="damaged"):
        built.fetch_package()
