"""The thread that moves requests from HAProxy's pipe to the disk. Every request that it loses leaves a gap."""

from __future__ import annotations

import logging
import os
import select
import threading
import time
from collections.abc import Mapping, Sequence
from io import FileIO
from pathlib import Path

import msgspec

from stackd.base.time import MILLISECOND, MINUTE, SECOND, Instant
from stackd.engine.state.values import IngressSettings
from stackd.ingress.desired_state import NodeIngress
from stackd.ingress.requests.intake import Intake, gap_of
from stackd.ingress.requests.owners import Owners
from stackd.ingress.requests.pipe import PIPE_BYTES, is_current, open_pipe
from stackd.ingress.requests.proxy_lines import parse_line
from stackd.ingress.requests.records import KEPT_FOR, Gap, GapCause, Gaps, KeptRequest, NodeRequests, RequestFilter
from stackd.ingress.requests.search import search
from stackd.ingress.requests.store import RequestStore
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

PAUSE_SECONDS = 0.05
"""The pause after each read. It makes batches, and bounds the daemon's work at about 50,000 lines a second."""

SAVE_SECONDS = 5.0
"""The longest time for which gaps and new names are only in memory."""

IDLE_SECONDS = 3600.0


class _Notes(msgspec.Struct, frozen=True):
    """The state that the next daemon needs for the lines in the pipe. `dropped` is the last count of the process `proxy`."""

    owners: Owners = Owners()
    proxy: str = ""
    dropped: int = 0
    checked_at: Instant = Instant(0)


class RequestKeeper:
    """Keeps the requests of this node's proxy in `folder`. Thread-safe, and all methods may wait for the disk."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._failed_and_slow = RequestStore(folder / "failed-and-slow")
        self._ordinary = RequestStore(folder / "ordinary")
        self._notes = self._saved_notes = _load_notes(folder / "notes.json")
        self._checked_at = self._notes.checked_at
        """The time up to which HAProxy is known to have dropped no further lines."""
        self._has_read = False
        self._settings = IngressSettings()
        self._intake = Intake()
        self._gaps = Gaps()
        self._saved_at = self._expired_at = Instant(0)
        self._pipe: FileIO | None = None
        self._is_closed = False
        self._wake = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._thread = threading.Thread(target=self._run, name="requests", daemon=True)
        self._thread.start()

    def follow(self, desired: NodeIngress) -> None:
        """Learn the routes, tasks and settings, before HAProxy gets them."""
        owners = self._notes.owners.updated(desired)
        with self._lock:
            self._settings = desired.settings
            self._notes = msgspec.structs.replace(self._notes, owners=owners)
        self._wake_thread()

    def attach(self, proxy_folder: Path) -> None:
        """Read the pipe of the proxy in this folder from now on. Raises OSError."""
        if self._pipe is not None and is_current(self._pipe, proxy_folder):
            return
        self.detach()
        with self._lock:
            self._pipe = open_pipe(proxy_folder)
            self._read_pipe()
        self._wake_thread()

    def detach(self) -> None:
        """Read what is left in the pipe, and close it."""
        with self._lock:
            self._read_pipe()
            if self._pipe is not None:
                self._pipe.close()
            self._pipe = None
        self._wake_thread()

    def count_dropped(self, proxy: str, dropped: int) -> None:
        """Take note of the number of lines that the process `proxy` has dropped since it started."""
        now = _now()
        with self._lock:
            new = dropped - self._notes.dropped if proxy == self._notes.proxy else dropped
            if new > 0 and self._settings.keep_requests:
                since = min(self._checked_at, now)
                self._gaps.add(Gap(cause=GapCause.UNREAD, stack=None, service=None, since=since, until=now, count=new))
            self._checked_at = now
            if not new and proxy == self._notes.proxy:
                return
            self._notes = msgspec.structs.replace(self._notes, proxy=proxy, dropped=dropped, checked_at=now)
        self._wake_thread()

    def search(self, wanted: RequestFilter) -> NodeRequests:
        """Return the newest requests that pass the filter. Raises OSError."""
        wanted = msgspec.structs.replace(wanted, since=max(wanted.since, _now() - KEPT_FOR))
        stores = (self._failed_and_slow, self._ordinary) if wanted.wants_ordinary else (self._failed_and_slow,)
        with self._lock:
            self._read_pipe()
            segments = [segment for store in stores for segment in store.segments()]
            gaps = [*self._gaps.all(), *(gap for store in stores for gap in store.gaps())]
        return search(segments, gaps, wanted)

    def clear(self) -> None:
        """Delete all requests. Raises OSError."""
        with self._lock:
            self._clear()

    def close(self) -> None:
        """End the thread. Further lines wait in the pipe for the next daemon."""
        if self._is_closed:
            return
        self.detach()
        with self._lock:
            self._is_closed = True
        os.eventfd_write(self._wake, 1)
        self._thread.join()
        os.close(self._wake)

    def _wake_thread(self) -> None:
        with self._lock:
            if not self._is_closed:  # the descriptor's number may belong to another file by now
                os.eventfd_write(self._wake, 1)

    def _run(self) -> None:
        while True:
            is_last = self._is_closed
            try:
                with self._lock:
                    self._read_pipe()
                    self._tidy(_now(), must_save=is_last)
            except OSError as error:
                log.warning("failed to look after the kept requests: folder=%s error=%s", self._folder, error)
            except Exception:
                log.exception("failed to keep requests")
            if is_last:
                return
            time.sleep(PAUSE_SECONDS)
            self._wait()

    def _wait(self) -> None:
        waiter = select.poll()
        waiter.register(self._wake, select.POLLIN)
        with self._lock:
            if self._pipe is not None:
                waiter.register(self._pipe, select.POLLIN)
            has_unsaved = bool(self._gaps.all()) or self._notes != self._saved_notes
        if self._wake in dict(waiter.poll(1000 * (SAVE_SECONDS if has_unsaved else IDLE_SECONDS))):
            os.eventfd_read(self._wake)

    def _read_pipe(self) -> None:
        data = self._pipe.read(PIPE_BYTES) if self._pipe is not None else None
        if not data or not self._settings.keep_requests:
            return
        now = _now()
        lines = list(filter(None, map(parse_line, data.splitlines())))
        if lines and not self._has_read:  # if the pipe has filled while no daemon ran, that was after its last line
            self._checked_at = max(self._checked_at, Instant(lines[-1].at + lines[-1].milliseconds * MILLISECOND))
        self._has_read = True
        batch = self._intake.sort(lines, self._notes.owners, now, keeps_all=self._settings.access_log)
        for gap in batch.gaps:
            self._gaps.add(gap)
        self._store(self._failed_and_slow, batch.failed_and_slow, now)
        self._store(self._ordinary, batch.ordinary, now)

    def _store(self, store: RequestStore, by_stack: Mapping[str, Sequence[KeptRequest]], now: Instant) -> None:
        for stack, requests in by_stack.items():
            try:
                store.append(stack, requests, now)
            except OSError:  # `_tidy` logs the cause, at a lower rate
                self._gaps.add(gap_of(GapCause.UNWRITTEN, stack, None, [request.at for request in requests]))

    def _tidy(self, now: Instant, *, must_save: bool) -> None:
        if not self._settings.keep_requests:
            self._clear()
        if abs(now - self._expired_at) >= MINUTE:
            self._expired_at = now
            self._failed_and_slow.expire(now)
            self._ordinary.expire(now)
        if must_save or abs(now - self._saved_at) >= SAVE_SECONDS * SECOND:
            self._saved_at = now
            self._save(now)

    def _save(self, now: Instant) -> None:
        """Write the gaps and the notes. What can't be written stays in memory."""
        unsaved, self._gaps = list(self._gaps.all()), Gaps()
        try:
            while unsaved:
                self._failed_and_slow.append(unsaved[-1].stack or "", unsaved[-1:], now)
                unsaved.pop()
        finally:
            for gap in unsaved:
                self._gaps.add(gap)
        if self._notes != self._saved_notes:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            write_atomic(self._folder / "notes.json", msgspec.json.encode(self._notes), mode=0o600)
            self._saved_notes = self._notes

    def _clear(self) -> None:
        self._intake = Intake()
        self._gaps = Gaps()
        self._failed_and_slow.clear()
        self._ordinary.clear()


def _load_notes(path: Path) -> _Notes:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Notes)
    except FileNotFoundError:
        return _Notes()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("cannot read the names of former routes and tasks: file=%s error=%s", path, error)
        return _Notes()


def _now() -> Instant:
    return Instant(time.time_ns())
