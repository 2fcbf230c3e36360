"""Imports the `stackd` command once, and runs each requested command line in a fork. `warm_cli.py` is its client.

Standard input is a socket. A request brings three descriptors: the two output streams and a network namespace. The answer is
the exit code.
"""

import ctypes
import gc
import importlib
import json
import os
import socket
import sys

from stackd.api.control.methods import METHODS
from stackd.base.records import decoder
from stackd.cli.main import cli, main

MAX_REQUEST_BYTES = 1 << 20
CLONE_NEWNET = 0x40000000

LATE_IMPORTS = ("stackd.cli.core.drift", "stackd.manager.core.status_summary")
"""The large modules that common commands import while they run."""


def run_command(request, out, err, namespace):
    """Take on the surroundings that a new process would inherit from the client, run the command, and exit."""
    for number, descriptor in enumerate((os.open(os.devnull, os.O_RDWR), out, err)):
        os.dup2(descriptor, number)
        os.close(descriptor)
    is_elsewhere = not os.path.samestat(os.fstat(namespace), os.stat("/proc/self/ns/net"))
    if is_elsewhere and ctypes.CDLL(None, use_errno=True).setns(namespace, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter the network namespace")
    os.close(namespace)
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv = request["command"]
    main()


def serve(client):
    for name in LATE_IMPORTS:
        importlib.import_module(name)
    for method in METHODS:
        decoder(method.response)  # msgspec evaluates a type's annotations once
    while True:
        message, descriptors, _, _ = socket.recv_fds(client, MAX_REQUEST_BYTES, 3)
        if not message:
            return
        request = json.loads(message)
        cli.get_command(None, request["command"][1])
        gc.freeze()  # a collection would copy the shared pages
        child = os.fork()
        if not child:
            run_command(request, *descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        _, status = os.waitpid(child, 0)
        client.send(b"%d" % os.waitstatus_to_exitcode(status))


if __name__ == "__main__":
    serve(socket.socket(fileno=0))
