"""Imports `stackd` once, and runs each requested command line in a fork. `warm_cli.py` is its client.

The first argument is `commands` or `daemons`. The second is padding, which makes room for the command line of a fork.
Standard input is a socket. A request brings four descriptors: a socket for the answers, the two output streams and a network
namespace. The answers are `pid N` once the fork is set up, and `exit N` when it has ended.
"""

import ctypes
import gc
import importlib
import json
import os
import signal
import socket
import sys
import time
import traceback
from pathlib import Path

from stackd.api.control.methods import METHODS
from stackd.base.records import decoder
from stackd.cli.main import cli, main

MAX_REQUEST_BYTES = 1 << 20

LATE_IMPORTS = {
    "commands": (
        "stackd.cli.core.drift",
        "stackd.manager.core.status_summary",
        "stackd.spec.assemble",
        "stackd.spec.yaml.events",
    ),
    "daemons": (
        "stackd.cli.commands.host.up_output",
        "stackd.daemon.main",
        "stackd.daemon.roles.manager",
        "stackd.daemon.doctor.checks",
        "stackd.daemon.doctor.probes",
        "stackd.daemon.listeners.docker",
        "stackd.agent.executor.docker",
        "stackd.agent.executor.process",
        "stackd.spec.assemble",
        "stackd.spec.yaml.events",
    ),
}
"""The large modules that most forks would import while they run. Optional features stay lazy, as in a new process.

None of them may start a thread or gRPC, or remember the PID or the host name.
"""


def serve(client, kind):
    for name in LATE_IMPORTS[kind]:
        importlib.import_module(name)
    for method in METHODS:
        decoder(method.request)  # msgspec evaluates a type's annotations once
        decoder(method.response)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the parents of the forks
    while True:
        message, descriptors, _, _ = socket.recv_fds(client, MAX_REQUEST_BYTES, 4)
        if not message:
            return
        request = json.loads(message)
        cli.get_command(None, request["command"][1])
        assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which a fork would lack"
        gc.freeze()  # a collection would copy the shared pages
        if not os.fork():
            try:
                be_parent(request, *descriptors)
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(1)
        for descriptor in descriptors:
            os.close(descriptor)


def be_parent(request, answers, *inherited):
    """Fork the command, and report its exit code. It stays a zombie until the client has read that, so its PID isn't reused."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if request["new_session"]:
        os.setsid()  # an interrupted run stops the forker first, and its daemons afterwards
    client = socket.socket(fileno=answers)
    child = os.fork()
    if not child:
        run_command(request, client, *inherited)
    for descriptor in (0, 1, 2, *inherited):
        os.close(descriptor)
    ended = os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    code = ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status
    try:
        client.send(b"exit %d" % code)
        client.recv(1)
    except ConnectionError:
        pass  # nobody waits for this fork
    os.waitpid(child, 0)
    os._exit(0)


def run_command(request, client, out, err, namespace):
    """Take on the surroundings that a new process would have, report the PID, run the command, and exit."""
    if request["new_session"]:
        os.setsid()
    if not os.path.samestat(os.fstat(namespace), os.stat("/proc/self/ns/net")):
        os.setns(namespace, os.CLONE_NEWNET)
    os.close(namespace)
    if request["hostname"]:
        os.unshare(os.CLONE_NEWUTS)
        socket.sethostname(request["hostname"])
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv = request["command"]
    show_in_proc([sys.executable, *sys.argv])
    for number, descriptor in enumerate((os.open(os.devnull, os.O_RDWR), out, err)):
        os.dup2(descriptor, number)
        os.close(descriptor)
    with client:
        client.send(b"pid %d" % os.getpid())
    time.sleep(request["delay_seconds"])
    main()


def show_in_proc(command):
    """Overwrite the process's name and command line, by which both tests and stackd find daemons. Zero bytes fill the rest."""
    Path("/proc/self/comm").write_text("stackd")
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = map(int, fields[45:47])  # arg_start and arg_end in proc(5)
    line = b"\0".join(map(os.fsencode, command))
    ctypes.memmove(start, line[: end - start - 1].ljust(end - start, b"\0"), end - start)


if __name__ == "__main__":
    serve(socket.socket(fileno=0), sys.argv[1])
