"""Runs in a guest, and calls the adapter for `tests.vm.mirrors.adapter`: one line of JSON for each call and each answer."""

from __future__ import annotations

import asyncio
import json
import sys
import threading
from pathlib import Path

import msgspec

from stackd.drbd import events
from stackd.drbd.device import Device
from stackd.drbd.host import Host

DIRECTORY = Path("/var/lib/stackd/mirrors")


def main():
    device = Device("test", DIRECTORY / "test")
    changes = []
    threading.Thread(target=lambda: asyncio.run(events.watch(lambda: changes.append(1))), daemon=True).start()

    def reserve(size_bytes):
        device.files.directory.mkdir(parents=True, exist_ok=True)
        device.files.reserve(size_bytes, threading.Event())

    others = {
        "reserve": reserve,
        "count_events": lambda: len(changes),
        "obstacle": Host(DIRECTORY).obstacle,
        "start_unmount": lambda: threading.Thread(target=device.unmount).start(),
    }
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        try:
            answer = {"result": (others.get(name) or getattr(device, name))(*arguments)}
        except OSError as error:
            answer = {"error": str(error)}
        print(msgspec.json.encode(answer).decode(), flush=True)


if __name__ == "__main__":
    main()
