"""What users do to a mirror, while the client writes. `Trial.check_everything` follows each."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import time

from tests.integration.backup.backup_servers_support import s3_server
from tests.manual.pages import Page, shows
from tests.vm.guest import PATIENCE_SECONDS, eventually, output_of
from tests.vm.image import GATEWAY
from tests.vm.mirrors.repository import STACK
from tests.vm.mirrors.timing import measure_commits
from tests.vm.mirrors.trial import SIZE_MIB

PAGE = Page("operations/high-availability.md")
VOLUME = f"{STACK}_data"
TIMEOUT = f"--timeout={PATIENCE_SECONDS:.0f}s"

_CREDENTIALS = "RESTIC_PASSWORD=some-password\nAWS_ACCESS_KEY_ID=some-id\nAWS_SECRET_ACCESS_KEY=some-key\n"


def _type(trial, command):
    """Run a shell command in the shop's checkout, on a laptop whose `stackd` and `ssh` reach the cluster."""
    cluster = trial.cluster
    home = cluster.directory / "laptop"
    login = ("-F", "none", "-i", cluster.image.key, "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null")
    programs = {"stackd": cluster.third.program, "ssh": (shutil.which("ssh"), *login, "-oLogLevel=ERROR")}
    (home / "bin").mkdir(parents=True, exist_ok=True)
    (home / "offsite.env").write_text(_CREDENTIALS)
    for name, words in programs.items():
        (home / "bin" / name).write_text(f'#!/bin/sh\nexec {shlex.join(map(str, words))} "$@"\n')
        (home / "bin" / name).chmod(0o755)
    environment = cluster.third.environment | {"HOME": str(home), "PATH": f"{home}/bin:{os.environ['PATH']}"}
    return output_of("env", "-C", trial.repository.checkout, "bash", "-c", f"exec 2>&1; {command}", env=environment)


def _follow(trial, block, words=()):
    """Type a block's commands with these pairs of words replaced, and check the output that it shows."""
    for command, sample in block.commands():
        for example, real in words:
            command = command.replace(example, real)
        output = _type(trial, command)
        assert shows(sample, output), f"the page shows:\n{sample}\nbut `{command}` prints:\n{output}"


def _add_keys(trial, keys):
    with trial.repository.editing_overlay() as overlay:
        overlay["services"]["db"]["x-stackd"] |= keys["services"]["db"]["x-stackd"]


@contextlib.contextmanager
def _object_storage(trial):
    folder = trial.cluster.directory / "s3"
    shutil.rmtree(folder, ignore_errors=True)
    with s3_server(folder, host=GATEWAY) as (_, location):
        yield location


@contextlib.contextmanager
def _stopping_once(trial):
    """Check that the block, which ends when its change is complete, restarts the service at most once."""
    began_at = time.time()
    before = trial.ledger.commits[-1].server
    yield
    trial.wait_for_commits(after=time.time())
    restarts = {commit.server for commit in trial.ledger.sent_after(began_at)} - {before}
    trial.figures["restarts"] = len(restarts)
    assert len(restarts) <= 1, f"the service was started again and again: {restarts}"


def _find_mirror_bytes(trial):
    return int(trial.primary.run(f"df --output=size --block-size=1 {trial.primary.find_mount_point()} | tail -1"))


def follow_guide(trial):
    """Add the key to a running database, as the guide does. This is the only case that begins without a mirror."""
    trial.figures["without_mirror"] = measure_commits(trial, trial.primary, trial.second)
    heading = "Mirror the database"
    keys = PAGE[heading].yaml
    keys["services"]["db"]["x-stackd"]["volumes"]["mirror"] = f"{SIZE_MIB}MiB"
    _add_keys(trial, keys)
    with _stopping_once(trial):
        _follow(trial, PAGE[heading, 1])
        trial.wait_until_whole()
    _follow(trial, PAGE[heading, 2])
    _follow(trial, PAGE["See what is left"])
    trial.check_data(trial.primary)
    old_copies = trial.cluster.stackd("volume", "ls")
    assert f"{VOLUME}.before-mirror" in old_copies, f"the old volume isn't kept:\n{old_copies}"


def count_round_trips(trial):
    figures = trial.figures["with_mirror"] = measure_commits(trial, trial.primary, trial.second)
    assert figures["round_trips"] >= 0.8, "a commit doesn't wait for the second copy"
    assert figures["peer_flushes"] >= 0.8, "a commit doesn't flush the second copy's disk"


def raise_size(trial):
    before = _find_mirror_bytes(trial)
    trial.repository.set_mirror(SIZE_MIB + 128)

    def check_grown():
        trial.wait_until_whole()
        assert _find_mirror_bytes(trial) > before + (100 << 20)

    with _stopping_once(trial):
        trial.release("Raise the mirror's size")
        eventually(check_grown)


def back_up_and_restore(trial):
    """The restored database has all that was confirmed before the backup began, and nothing from after its end."""
    with _object_storage(trial) as location:
        _follow(trial, PAGE["Back up the database"], words=(("s3:https://s3.example.org/backups", f"{location} --yes"),))
        before = list(trial.ledger.commits)
        _type(trial, f"stackd volume backup {VOLUME} --to offsite")
        ended_at = time.time()
        later = trial.wait_for_commits(after=ended_at)
        trial.client.stop()
        _type(trial, f"stackd volume restore {VOLUME} {TIMEOUT}")
    trial.ledger.keep_only(before)
    trial.client.start()
    trial.wait_until_whole()
    trial.wait_for_commits(after=time.time(), on=trial.primary)
    assert later.number not in trial.workload.read_checked(trial.primary), "the database wasn't restored"


def reboot_nodes(trial):
    boots = {server: server.wait_for_boot() for server in trial.cluster.servers}
    for server in trial.cluster.servers:
        _type(trial, f"stackd node reboot root@{server.address} --again {TIMEOUT}")
        server.disconnect()
        server.wait_for_boot(after=boots[server])


def remove_key_and_add_it_again(trial):
    trial.repository.set_mirror(0)
    trial.repository.push("Remove the key by accident")
    refusal = _type(trial, f"! stackd sync {STACK} --wait")
    assert "unmirrored" in refusal, refusal
    assert trial.primary.look().is_in_sync

    def check_removed():
        for server in trial.cluster.servers:
            assert not server.look().link, f"{server} still has a device"
            assert not server.run(f"find /var/lib/stackd -xdev -size +{SIZE_MIB - 1}M"), f"{server} still has its copy"

    with trial.repository.editing_overlay() as overlay:
        overlay["x-stackd"] = {"unmirrored": ["db"]}
    with _stopping_once(trial):
        trial.release("End the mirror")
        eventually(check_removed)
    trial.check_data(trial.primary)

    with trial.repository.editing_overlay() as overlay:
        del overlay["x-stackd"]
    trial.repository.set_mirror(SIZE_MIB)
    with _stopping_once(trial):
        trial.release("Mirror the database again")
        trial.wait_until_whole()


OPERATIONS = (follow_guide, count_round_trips, raise_size, back_up_and_restore, reboot_nodes, remove_key_and_add_it_again)
