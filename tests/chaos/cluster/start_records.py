"""Writes the start record of each task, which the task sends through a named pipe.

A writable folder would count as a task's data, and the defaults would treat its replicas as a database's.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

PIPE = "starts.pipe"
"""Its name in the folder of all records. It can be written although that folder is mounted read-only."""


@contextlib.contextmanager
def start_records(folder: Path) -> Iterator[None]:
    """For each line `PATH RECORD` in the folder's pipe, append the record to that file."""
    os.mkfifo(folder / PIPE)
    (folder / PIPE).chmod(0o666)
    descriptor = os.open(folder / PIPE, os.O_RDWR)  # also as a writer, so that it doesn't end between two tasks

    def copy() -> None:
        with open(descriptor, closefd=False) as pipe:
            for line in iter(pipe.readline, "\n"):
                path, _, record = line.partition(" ")
                with open(path, "a") as file:
                    file.write(record)

    thread = threading.Thread(target=copy)
    thread.start()
    try:
        yield
    finally:
        os.write(descriptor, b"\n")
        thread.join()
        os.close(descriptor)
