"""Somebody who asks for a page again and again while something is done to whoever answers.

As a program (`steady_requests.py PORT [HOST[,HOST...] [NUMBER]]`) it asks until its input ends, `NUMBER` times at once, several
hosts in turn, and prints the figures: for another network namespace. For each line of input it says how many answers there were
so far, and how many requests failed.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import sys
import threading
import time
import urllib.request


class Requests:
    """Asks at a port of this host, on a new connection each time, and counts what comes of it. `gap_seconds` is the longest
    time without an answer."""

    def __init__(self, port: int, *, page: bytes = b"hello\n", host: str = "127.0.0.1") -> None:
        self.answered = 0
        self.failed: list[str] = []
        self.gap_seconds = 0.0
        self._urls = itertools.cycle([f"http://{one}:{port}/" for one in host.split(",")])
        self._page = page
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Requests:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        last = time.monotonic()
        while not self._over.wait(0.01):
            began = time.time()
            try:
                with urllib.request.urlopen(next(self._urls), timeout=5) as answer:
                    assert answer.read() == self._page
            except (OSError, AssertionError) as error:
                self.failed.append(f"{error!r}, asked at {began:.3f}, for {time.time() - began:.3f} s")
                continue
            now = time.monotonic()
            self.answered, self.gap_seconds, last = self.answered + 1, max(self.gap_seconds, now - last), now


if __name__ == "__main__":
    port, host, number = (*sys.argv[1:], *("", "127.0.0.1", "1")[len(sys.argv) - 1 :])
    with contextlib.ExitStack() as stack:
        asked = [stack.enter_context(Requests(int(port), host=host)) for _ in range(int(number))]
        for _ in sys.stdin:
            print(sum(one.answered for one in asked), sum(len(one.failed) for one in asked), flush=True)
    faults = [fault for one in asked for fault in one.failed]
    figures = {"answered": sum(one.answered for one in asked), "failed": len(faults), "faults": faults}
    print(json.dumps({**figures, "gap_seconds": max(one.gap_seconds for one in asked)}))
