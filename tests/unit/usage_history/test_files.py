"""A node's history files: coarsening, limits, damage and a full disk."""

import errno
import os

import pytest

from stackd.usage_history import files as files_module
from stackd.usage_history.files import HistoryFiles
from stackd.usage_history.frames import MAX_EVENTS, Cursor, Frame, coarsen, decode_frames, encode_frame
from stackd.usage_history.retention import HOURS_KEPT, RECENT_HOURS, HourFile, files_to_delete
from stackd.usage_history.rows import Usage
from tests.support.builders.usage_history import HOUR_NUMBER, START, WEB, a_frame, an_event

HOURS = range(HOUR_NUMBER, HOUR_NUMBER + 1000)
NEXT_HOUR = HOUR_NUMBER + 1


@pytest.fixture
def files(tmp_path):
    return HistoryFiles(tmp_path)


def an_hour(spike_at=None):
    return [a_frame(START + minute, 700 if minute == spike_at else 100) for minute in range(60)]


def test_a_spike_of_one_minute_stays_in_the_coarsest_file(files, tmp_path):
    files.store(an_hour(spike_at=17), NEXT_HOUR)
    assert [len(list(files.read(HOURS, resolution))) for resolution in (1, 10, 60)] == [60, 6, 1]
    (hour,) = HistoryFiles(tmp_path).read(HOURS, 60)
    usage = Usage._make(hour.rows[WEB.key])
    assert (hour.recorded, usage.memory / usage.minutes, usage.memory_peak, usage.task_memory_peak) == (60, 110, 700, 700)
    assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}


@pytest.mark.parametrize("resolution", [1, 10, 60])
def test_a_late_event_reaches_every_resolution_once(files, resolution):
    files.store(an_hour(), NEXT_HOUR)
    files.store([Frame(minute=START + 5, events=(an_event(START + 5),))], NEXT_HOUR)
    assert [event for frame in files.read(HOURS, resolution) for event in frame.events] == [an_event(START + 5)]


def test_damage_at_any_byte_costs_at_most_its_frame():
    frames = an_hour()[:3]
    first, second, third = map(encode_frame, frames)
    for position in range(len(second)):
        flipped = second[:position] + bytes([second[position] ^ 0x55]) + second[position + 1 :]
        for damaged in (flipped, second[: position + 1][:-1] or b"\0"):
            found = list(decode_frames(first + damaged + third))
            assert found in (frames, [frames[0], None, frames[2]]), position


@pytest.mark.parametrize("content", [b"", b"rubbish"])
def test_a_finer_file_stands_in_for_a_damaged_one(files, tmp_path, content):
    files.store(an_hour(), NEXT_HOUR)
    (tmp_path / f"{HOUR_NUMBER}.60").write_bytes(content)
    assert [frame.recorded for frame in files.read(HOURS, 60)] == [10] * 6


def test_frames_wait_in_memory_while_the_disk_is_full(files, tmp_path, monkeypatch):
    files.store([a_frame(START)], HOUR_NUMBER)

    class FullFile:
        def __init__(self, path, mode, opener):
            self.path = path

        def __enter__(self):
            return self

        def __exit__(self, *_):
            return False

        def tell(self):
            return self.path.stat().st_size

        def write(self, data):
            self.path.write_bytes(self.path.read_bytes() + data[:9])
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(files_module, "open", FullFile, raising=False)
        patch.setattr(files_module, "MAX_UNWRITTEN_BYTES", 2.5 * len(encode_frame(a_frame(START))))
        for minute in (1, 2, 3):
            files.store([a_frame(START + minute)], HOUR_NUMBER)
        assert files.write_error == "No space left on device"
        assert [frame.minute - START for frame in files.read(HOURS, 1)] == [0, 2, 3]
    files.store([a_frame(START + 4)], HOUR_NUMBER)
    assert ([frame.minute - START for frame in HistoryFiles(tmp_path).read(HOURS, 1)], files.write_error) == ([0, 2, 3, 4], "")


def test_the_cursor_is_that_of_the_last_whole_frame_that_is_not_in_the_future(files, tmp_path):
    assert files.cursor(HOUR_NUMBER) == Cursor()
    files.store([a_frame(START + minutes, cursor=Cursor(seq=minutes)) for minutes in (1, 2, 6000)], HOUR_NUMBER)
    (tmp_path / f"{NEXT_HOUR}.1").write_bytes(b"rubbish")
    assert files.cursor(NEXT_HOUR).seq == 2


def test_files_of_services_that_come_and_go_stay_within_the_size(tmp_path):
    files = HistoryFiles(tmp_path, max_bytes=40 * 4096)
    for hour in HOURS[:50]:
        files.store([Frame(minute=60 * hour, rows={f"x preview-{hour} web ": (1,)})], hour + 1)
    assert len(list(tmp_path.iterdir())) == 40
    assert min(files.finest_resolutions()) == HOURS[50 - 16]


def month_of_files(size):
    return {HourFile(hour, resolution): size for resolution in HOURS_KEPT for hour in HOURS}


def hours_left(sizes, max_bytes):
    left = sizes.keys() - files_to_delete(sizes, max_bytes)
    return [sum(file.resolution == resolution for file in left) for resolution in HOURS_KEPT]


def test_each_resolution_keeps_its_hours_and_old_detail_makes_room_first():
    sizes = month_of_files(4096)
    assert hours_left(sizes, 2**40) == [73, 193, 721]
    assert hours_left(sizes, 800 * 4096) == [RECENT_HOURS, 800 - 721 - RECENT_HOURS, 721]
    assert hours_left(sizes, 0) == [0, 0, 0]


def test_one_stacks_flood_of_events_leaves_room_for_anothers():
    flood = tuple(an_event(START + 1, f"shop_web.{slot}") for slot in range(2 * MAX_EVENTS))
    quiet = an_event(START, "blog_web", "service.changed", "blog")
    (frame,) = coarsen([Frame(minute=START, events=(quiet,)), Frame(minute=START + 1, events=flood)], 10)
    assert (len(frame.events), quiet in frame.events, frame.lacks_events) == (MAX_EVENTS, True, True)
