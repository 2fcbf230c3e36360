"""The faults. Each begins with a whole mirror under load, checks what must hold while it lasts, and ends its cause.

None gives stackd a command, except for the drains. `Trial.check_everything` follows each.
"""

from __future__ import annotations

import time

from tests.vm.guest import eventually
from tests.vm.mirrors.image import DATA_DIRECTORY
from tests.vm.mirrors.machines import DATA_DISK_BYTES, SECTOR_BYTES, partition
from tests.vm.mirrors.timing import split_failover

WATCH_SECONDS = 90
"""How long a state that must last is watched. It exceeds the time until a node counts as down, and its lease."""

_WHOLE_DISK = [(0, DATA_DISK_BYTES // SECTOR_BYTES)]


def _expect_service(trial, *, on=None):
    """Wait until commits are confirmed again, and check that none is missing."""
    first = trial.wait_for_commits(after=time.time(), on=on)
    trial.check_data(next(server for server in trial.cluster.servers if server.name == first.node))


def _expect_service_alone(trial, *, on):
    """Wait until a node has given up the other copy, and confirms commits. DRBD's writes go on when only a disk fails."""

    def check_alone():
        copy = on.look()
        assert copy.is_primary, f"{on} hasn't taken over: {copy}"
        assert not copy.disks.endswith("/UpToDate"), f"{on} still counts on the other copy: {copy}"

    eventually(check_alone)
    _expect_service(trial, on=on)


def _expect_takeover(trial, died_at):
    first = trial.wait_for_commits(after=died_at, on=trial.second)
    trial.figures |= split_failover(trial.second, died_at, first)
    _expect_service(trial, on=trial.second)


def _expect_second_to_wait(trial, cut_at):
    """Watch a second copy that lacks confirmed writes, in a cluster with a quorum and without the primary."""
    trial.cluster.wait_for_nodes(trial.second, trial.cluster.third)
    began_at = time.time()
    time.sleep(WATCH_SECONDS)
    promotions = [text for at, text in trial.second.read_kernel_log() if "-> Primary )" in text and at > cut_at]
    assert not promotions, f"the stale copy was promoted: {promotions}"
    assert not trial.ledger.sent_after(began_at), "the stale copy has confirmed commits"
    (mirror,) = trial.cluster.json("status")["mirrors"]
    trial.figures["message"] = mirror["message"]
    assert mirror["state"] == "waiting", mirror
    assert trial.primary.name in mirror["message"], "stackd doesn't say for which node it waits"


def _boot(*servers):
    for server in servers:
        server.power_on()
    for server in servers:
        server.wait_for_boot()


def cut_power_of_primary(trial):
    died_at = time.time()
    trial.primary.power_off()
    _expect_takeover(trial, died_at)
    _boot(trial.primary)


def cut_power_of_second(trial):
    trial.second.power_off()
    _expect_service(trial, on=trial.primary)
    _boot(trial.second)


def cut_power_of_both(trial):
    trial.primary.pause()  # so that neither outlives the other
    trial.second.power_off()
    trial.primary.power_off()
    _boot(trial.primary, trial.second)


def pause_primary(trial):
    died_at = time.time()
    trial.primary.pause()
    try:
        _expect_takeover(trial, died_at)
    finally:
        trial.primary.thaw()


def pause_second(trial):
    trial.second.pause()
    try:
        _expect_service(trial, on=trial.primary)
    finally:
        trial.second.thaw()


def cut_link_between_copies(trial):
    with partition(trial.primary, trial.second):
        _expect_service(trial)


def isolate_primary(trial):
    with partition(trial.primary, trial.second, trial.cluster.third):
        _expect_takeover(trial, time.time())


def isolate_second(trial):
    with partition(trial.second, trial.primary, trial.cluster.third):
        _expect_service(trial, on=trial.primary)


def _kill_daemon(trial, server):
    before = trial.ledger.commits[-1]
    server.signal_daemon("KILL")
    time.sleep(WATCH_SECONDS)
    _expect_service(trial, on=trial.primary)
    server.start_daemon()
    trial.cluster.wait_for_nodes()
    _expect_service(trial, on=trial.primary)
    assert trial.ledger.commits[-1].server == before.server, "a dead daemon alone has restarted the service"


def kill_daemon_of_primary(trial):
    _kill_daemon(trial, trial.primary)


def kill_daemon_of_second(trial):
    _kill_daemon(trial, trial.second)


def _fill(server, folder):
    """Use every block of a filesystem, also those that are reserved for root."""
    server.run(f"fallocate --length 1T {folder}/filler; cat /dev/zero >{folder}/filler-rest; sync -f {folder}", check=False)
    assert server.run(f"stat --file-system --format %a {folder}") == "0", f"{folder} on {server} isn't full"


def _fill_data_disk(trial, server):
    _fill(server, DATA_DIRECTORY)
    time.sleep(WATCH_SECONDS)
    _expect_service(trial)
    server.run(f"rm {DATA_DIRECTORY}/filler*")


def fill_disk_of_primary(trial):
    _fill_data_disk(trial, trial.primary)


def fill_disk_of_second(trial):
    _fill_data_disk(trial, trial.second)


def fill_mirror(trial):
    """The database may refuse writes or crash while it has no space, but must keep those that it has confirmed."""
    folder = trial.primary.find_mount_point()
    _fill(trial.primary, folder)
    time.sleep(WATCH_SECONDS)
    trial.primary.run(f"rm {folder}/filler*")


def _fail_copy(trial, broken, other):
    """Only the sectors of the copy's file fail, so the node's daemon goes on."""
    broken.fail_sectors(broken.locate_copy())
    _expect_service_alone(trial, on=other)
    broken.fail_sectors([])


def fail_copy_of_primary(trial):
    _fail_copy(trial, trial.primary, trial.second)


def fail_copy_of_second(trial):
    _fail_copy(trial, trial.second, trial.primary)


def _fail_disk(trial, broken, other):
    """The node can store nothing any more, not even an order, until it is switched off and on."""
    broken.fail_sectors(_WHOLE_DISK)
    _expect_service_alone(trial, on=other)
    broken.power_off()
    _boot(broken)


def fail_disk_of_primary(trial):
    _fail_disk(trial, trial.primary, trial.second)


def fail_disk_of_second(trial):
    _fail_disk(trial, trial.second, trial.primary)


def fail_disk_of_second_then_cut_power_of_both(trial):
    """The daemons are stopped first, so the leader never learns that the second copy has fallen behind."""
    for server in trial.cluster.servers:
        server.signal_daemon("STOP")
    trial.second.fail_sectors(_WHOLE_DISK)

    def check_dropped():
        assert trial.primary.look().disks == "UpToDate/Diskless"

    eventually(check_dropped)
    trial.wait_for_commits(after=time.time(), count=10, on=trial.primary)
    cut_at = time.time()
    trial.primary.pause()
    trial.second.power_off()
    trial.primary.power_off()
    _boot(trial.second)
    _expect_second_to_wait(trial, cut_at)
    _boot(trial.primary)


def cut_link_then_power_of_survivor(trial):
    """One node goes on alone and dies. The other's copy is intact, but old."""
    cut_at = time.time()
    with partition(trial.second, trial.primary, trial.cluster.third):
        _expect_service(trial, on=trial.primary)
        trial.primary.power_off()
    _expect_second_to_wait(trial, cut_at)
    _boot(trial.primary)


def _drain(trial, drained, other):
    trial.cluster.stackd("node", "update", "--availability", "drain", "--yes", drained.name)
    _expect_service(trial, on=other)
    trial.cluster.stackd("node", "update", "--availability", "active", drained.name)


def drain_primary(trial):
    _drain(trial, trial.primary, trial.second)


def drain_second(trial):
    _drain(trial, trial.second, trial.primary)


FAULTS = (
    cut_power_of_primary,
    cut_power_of_second,
    cut_power_of_both,
    pause_primary,
    pause_second,
    cut_link_between_copies,
    isolate_primary,
    isolate_second,
    kill_daemon_of_primary,
    kill_daemon_of_second,
    fill_disk_of_primary,
    fill_disk_of_second,
    fill_mirror,
    fail_copy_of_primary,
    fail_copy_of_second,
    fail_disk_of_primary,
    fail_disk_of_second,
    fail_disk_of_second_then_cut_power_of_both,
    cut_link_then_power_of_survivor,
    drain_primary,
    drain_second,
)
