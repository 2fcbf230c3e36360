"""DRBD's words become a `CopyState`. The samples are from Linux 6.12 with drbd-utils 9.22."""

from __future__ import annotations

import pytest

from stackd.drbd.status import (
    Generations,
    parse_addresses,
    parse_events,
    parse_generations,
    parse_metadata,
    state_in_kernel,
    state_on_disk,
)
from stackd.engine.state.values.mirrors import CopyState, Disk, Link

SIZE = 64 << 20
WAITING = """\
exists resource name:r role:Primary suspended:no write-ordering:flush
exists connection name:r peer-node-id:0 conn-name:peer connection:Connecting role:Unknown congested:no
exists device name:r volume:0 minor:0 disk:UpToDate size:65536 read:0 written:0 al-writes:8 bm-writes:0 upper-pending:0 \
lower-pending:0 al-suspended:no blocked:no
exists peer-device name:r peer-node-id:0 conn-name:peer volume:0 replication:Off peer-disk:Outdated resync-suspended:no \
received:0 sent:0 out-of-sync:49152 pending:0 unacked:0
exists -
"""
WITHOUT_DEVICE = """\
exists resource name:r role:Secondary suspended:no write-ordering:flush
exists connection name:r peer-node-id:0 connection:StandAlone role:Unknown congested:no
exists -
"""
SHOWN = """\
resource r {
    net {
    }
    _remote_host {
        address\t\t\tipv4 10.88.0.2:23400;
    }
    _this_host {
        address\t\t\tipv4 10.88.0.1:23400;
        volume 0 {
            device\t\t\tminor 0;
        }
    }
}
"""
NEW = "0000000000000004:0000000000000000:0000000000000000:0000000000000000:0:0:0:0:0:0:0\n"
PROMOTED = "CDCB752936CEBBC5:3DC70F2CC63C01AB:0000000000000000:0000000000000000:1:1:1:0:0:1:0\n"
NEW_METADATA = bytes.fromhex("00" * 15 + "04" + "00" * 40 + "00000080 8374026b 00020800 00000008").ljust(4096, b"\0")


def kernel_state(connection="Connecting", replication="Off", disk="UpToDate", peer_disk="Outdated", suspended="no"):
    text = WAITING.replace("Connecting", connection).replace("replication:Off", f"replication:{replication}")
    text = text.replace(" disk:UpToDate", f" disk:{disk}").replace("peer-disk:Outdated", f"peer-disk:{peer_disk}")
    return parse_events(text.replace(" suspended:no", f" suspended:{suspended}"))


def test_primary_that_waits_for_its_peer():
    assert state_in_kernel(parse_events(WAITING), parse_generations(PROMOTED), is_mounted=True) == CopyState(
        disk=Disk.UP_TO_DATE,
        link=Link.WAITING,
        size_bytes=SIZE,
        is_attached=True,
        is_ahead=True,
        is_primary=True,
        is_mounted=True,
    )


@pytest.mark.parametrize(
    ("words", "link"),
    [
        ("StandAlone Off UpToDate DUnknown", Link.DOWN),
        ("Disconnecting Off UpToDate DUnknown", Link.WAITING),
        ("NetworkFailure Off Diskless DUnknown", Link.WAITING),
        ("Connected Off UpToDate DUnknown", Link.WAITING),  # the handshake
        ("Connected WFBitMapS UpToDate Consistent", Link.SYNCING),
        ("Connected SyncTarget Inconsistent UpToDate", Link.SYNCING),
        ("Connected Established UpToDate Inconsistent", Link.SYNCING),
        ("Connected Established UpToDate UpToDate", Link.IN_SYNC),
        ("Connected Established UpToDate Diskless", Link.DEGRADED),
        ("Connected Established Failed UpToDate", Link.DEGRADED),
    ],
)
def test_link_is_down_or_degraded_only_if_that_lasts(words, link):
    assert kernel_state(*words.split()).link is link


def test_resynchronization_has_one_id_for_both_roles_once_it_has_ended():
    whole = kernel_state("Connected", "Established", "UpToDate", "UpToDate")
    ids = {state_in_kernel(whole, Generations(2, 0, previous), is_mounted=False).last_resync for previous in (0xA0, 0xA1)}
    assert ids == {"00000000000000A0"}
    syncing = kernel_state("Connected", "SyncSource", "UpToDate", "Inconsistent")
    assert state_in_kernel(syncing, Generations(2, 6, 8), is_mounted=False).last_resync == ""
    assert (syncing.synced_percent, whole.synced_percent) == (25, 100)


@pytest.mark.parametrize("reason", ["user", "fencing", "no-disk,fencing"])
def test_diskless_copy_is_failed_and_any_suspension_freezes(reason):
    copy = state_in_kernel(kernel_state(disk="Diskless", suspended=reason), Generations(), is_mounted=True)
    assert (copy.disk, copy.is_attached, copy.is_frozen, copy.is_blank) == (Disk.FAILED, False, True, False)


def test_inconsistent_copy_is_blank_only_if_it_is_new_and_never_ahead():
    kernel = kernel_state(disk="Inconsistent")
    assert state_in_kernel(kernel, parse_generations(NEW), is_mounted=False).is_blank
    used = state_in_kernel(kernel, parse_generations(PROMOTED), is_mounted=False)
    assert (used.is_blank, used.is_ahead) == (False, False)


def test_resource_without_a_device_is_no_device_but_a_broken_list_is_an_error():
    assert parse_events("exists -\n") is parse_events(WITHOUT_DEVICE) is None
    for text in ("", WAITING.removesuffix("exists -\n"), WAITING.replace("minor:0 ", "")):
        with pytest.raises(ValueError, match="list of devices"):
            parse_events(text)


def test_addresses_are_those_in_the_kernel():
    assert parse_addresses(SHOWN) == ("ipv4:10.88.0.1:23400", "ipv4:10.88.0.2:23400")
    assert parse_addresses("resource r {\n    _this_host {\n        volume 0 {\n        }\n    }\n}\n") is None


def test_metadata_says_whether_a_detached_copy_is_absent_blank_or_ahead():
    assert state_on_disk(parse_metadata(bytes(4096))) == state_on_disk(parse_metadata(b"")) == CopyState()
    assert state_on_disk(parse_metadata(NEW_METADATA)) == CopyState(disk=Disk.INCONSISTENT, is_blank=True)
    crashed = bytes.fromhex("0000000000020000 cdcb752936cebbc5 3dc70f2cc63c01ab" + "00" * 32 + "00000033 8374026c")
    assert state_on_disk(parse_metadata(crashed)) == CopyState(disk=Disk.CONSISTENT, size_bytes=SIZE, is_ahead=True)
