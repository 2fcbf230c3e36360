"""Which snapshot a cluster restores from a target that others have written to, and who may ask for it."""

import pytest

from stackd.backup.pointers import new_pointer
from stackd.backup.snapshots import TRIAL_TAG
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import AddRecoveryKey, RecordRestore
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, FileKey
from stackd.manager.volumes.choice import Need, choose_snapshot
from stackd.manager.volumes.owners import owner_digests
from tests.unit.engine.volumes.volumes_support import a_running_database
from tests.unit.manager.volumes.histories_support import NAME, a_snapshot, back_up, the_copy


class Rebuild:
    """A cluster with a recovery key, which asks for the data of its database."""

    def __init__(self):
        self.cluster = a_running_database()
        self.cluster.submit(AddRecoveryKey(key=FileKey(recipient="age1", sealed=b"k", created_at=0), principal=SYSTEM))

    def tags(self, cluster="lost", generation=1, lineage="rows", owner=""):
        owner = owner or owner_digests(self.cluster.view, "")[0]
        return f"cluster:{cluster}", f"lineage:{lineage}", f"generation:{generation}", "source:", f"owner:{owner}"

    def choose(self, *listing, **need):
        (service,) = self.cluster.view.services.values()
        need = Need(NAME, service=service, **(need or {"is_unattended": True}))
        choice = choose_snapshot(self.cluster.view, need, sorted(listing, key=lambda one: -one.at))
        return choice and choice.snapshot.id


@pytest.fixture
def new():
    return Rebuild()


def test_a_restored_snapshot_is_current_until_the_next_backup_whatever_the_clocks_say(new):
    good, damaged = a_snapshot(1, new.tags()), a_snapshot(9, new.tags())
    pointer = new_pointer(NAME, good.id, 2, new.tags(generation=2), 5)
    assert new.choose(good, damaged, pointer) == "s1"
    assert new.choose(good, damaged, pointer, a_snapshot(4, new.tags(generation=2))) == "s4"
    with pytest.raises(Refused, match="s1, was deleted"):
        new.choose(damaged, pointer)


def test_a_cluster_knows_its_own_restore_before_the_target_does(new):
    cluster = new.cluster
    good, damaged = back_up(cluster, 1), back_up(cluster, 2)
    backup, node = VolumeBackup(target="nas", snapshot=good.id), the_copy(cluster).node_id
    cluster.submit(RecordRestore(name=NAME, node=node, backup=backup, principal=SYSTEM, lineage=good.lineage))
    assert new.choose(good, damaged, copy=the_copy(cluster), is_limited=True) == "s1"


def test_snapshots_of_a_trial_count_only_after_it_has_resumed_its_backups(new):
    real, junk = a_snapshot(1, new.tags()), a_snapshot(2, (*new.tags("trial", 2), TRIAL_TAG))
    assert new.choose(real, junk) == "s1"
    assert new.choose(real, junk, a_snapshot(3, new.tags())) == "s3"
    assert new.choose(real, junk, new_pointer(NAME, junk.id, 0, new.tags("trial", 2), 3)) == "s2"
    with pytest.raises(Refused, match="never resumed"):
        new.choose(junk)
    assert new.choose(a_snapshot(new.cluster.view.now + 1, junk.tags)) is None


def test_a_rebuild_passes_over_the_snapshots_and_pointers_of_another_owner(new):
    staging = new.tags("staging", 2, owner="other")
    assert new.choose(a_snapshot(1, new.tags()), a_snapshot(2, staging), new_pointer(NAME, "s2", 0, staging, 3)) == "s1"


def test_another_owners_snapshot_needs_a_person_who_is_not_limited(new):
    theirs = a_snapshot(1, new.tags(owner="other"))
    with pytest.raises(Refused, match="comes from another cluster"):
        new.choose(theirs)
    for snapshot in ("", "s1"):
        assert new.choose(theirs, snapshot=snapshot) == "s1"
        with pytest.raises(Refused, match="you are a limited user"):
            new.choose(theirs, snapshot=snapshot, is_limited=True)


def test_a_pointer_with_a_new_key_vouches_for_the_earlier_snapshots_of_its_cluster(new):
    assert new.choose(a_snapshot(1, new.tags(owner="old")), new_pointer(NAME, "s1", 0, new.tags(), 2)) == "s1"


def test_a_pointer_ends_the_doubt_between_histories_unless_the_other_one_goes_on(new):
    both = a_snapshot(1, new.tags()), a_snapshot(2, new.tags(lineage="fresh"))
    pointer = new_pointer(NAME, "s2", 0, new.tags(lineage="fresh"), 3)
    assert new.choose(*both, pointer) == "s2"
    for listing in (both, (*both, pointer, a_snapshot(4, new.tags()))):
        with pytest.raises(Refused, match="several histories"):
            new.choose(*listing)
