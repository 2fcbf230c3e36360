"""Runs jobs in forked processes, and collects what they report."""

import json
import os
import select
import traceback
from functools import partial
from itertools import islice


def reports_of(jobs, workers=1):
    """Run `workers` jobs at a time, and yield their reports as they arrive.

    A job is called with a function that reports one JSON value. Raises ChildProcessError if a job raises an exception.
    """
    jobs, children, unread = iter(jobs), {}, {}
    try:
        while True:
            for job in islice(jobs, workers - len(children)):
                reader, writer = os.pipe()
                children[reader], unread[reader] = _fork(partial(_work, job, writer, (reader, *children))), b""
                os.close(writer)
            if not children:
                return
            for reader in select.select(children, (), ())[0]:
                if data := os.read(reader, 65536):
                    *lines, unread[reader] = (unread[reader] + data).split(b"\n")
                    yield from map(json.loads, lines)
                else:
                    os.close(reader)
                    _join(children.pop(reader))
    finally:
        for reader, child in children.items():
            os.close(reader)  # the job ends at its next report
            os.waitpid(child, 0)


def call_in_copy(work):
    """Call `work` in a copy of this process, and wait for it."""
    _join(_fork(work))


def _work(job, writer, readers):
    for reader in readers:
        os.close(reader)
    job(lambda value: os.write(writer, json.dumps(value).encode() + b"\n"))


def _fork(work):
    if child := os.fork():
        return child
    try:
        work()
        os._exit(0)
    except KeyboardInterrupt, BrokenPipeError, ChildProcessError:
        pass  # the search was ended, or the cause has been printed
    except BaseException:
        traceback.print_exc()
    os._exit(1)


def _join(child):
    if status := os.waitpid(child, 0)[1]:
        raise ChildProcessError(f"a process of the search exited with {os.waitstatus_to_exitcode(status)}")
