"""An HTTP client that sends requests continuously while a test disrupts the server.

To use it in another network namespace, run `steady_requests.py PORT [HOST[,HOST...] [NUMBER]]`. It runs NUMBER clients that
rotate through the hosts until standard input ends, then prints the totals. For each input line it prints the numbers of
responses and failures so far.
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
    """Requests a port continuously, on a new connection each time, and counts the results.

    `gap_seconds` is the longest time without a response.
    """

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
                self.failed.append(f"{error!r}, sent at {began:.3f}, after {time.time() - began:.3f} s")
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
