"""Runs `stackd daemon` with time-outs that suit emulated machines, in which Python is about 50 times slower."""

import os
import socket
from pkgutil import resolve_name

from stackd.api.transport import mtls
from stackd.cli.main import main

# The manager that isn't emulated wins an election if it can, since a leader has the most work.
_ELECTION_SECONDS = 8.0 if socket.gethostname() == "node3" else 16.0
_LONGER_TIMES = {
    # At their usual rate, these periodic checks alone keep an emulated CPU busy. The first precedes the modules that copy it.
    "stackd.net.probes.tracker": {"ROUND_SECONDS": 20.0},
    "stackd.net.overlay.reconciler": {"CHECK_INTERVAL_SECONDS": 20.0},
    "stackd.net.routing_mesh.reconciler": {"CHECK_INTERVAL_SECONDS": 20.0},
    "stackd.agent.host_monitor": {"CHECK_INTERVAL_SECONDS": 30.0},
    "stackd.agent.disk_keeper": {"POLL_SECONDS": 30.0},
    "stackd.agent.node_describer": {"HEALTHY_PROBE_SECONDS": 15.0},
    "stackd.manager.usage.monitor": {"INTERVAL_SECONDS": 120},
    "stackd.raft.settings:DEFAULT_SETTINGS": {
        "heartbeat_seconds": 2.0,
        "election_min_seconds": _ELECTION_SECONDS,
        "election_max_seconds": 2 * _ELECTION_SECONDS,
        "hung_loop_seconds": 60.0,
    },
    "stackd.raft.transport:DEFAULT_TRANSPORT_LIMITS": {"handshake_seconds": 20.0},
    "stackd.manager.dispatcher.dispatcher": {"GRACE_HEARTBEATS": 6, "HELLO_TIMEOUT_SECONDS": 60.0},
    "stackd.agent.session.connection": {"SILENT_HEARTBEATS": 6, "WELCOME_TIMEOUT_SECONDS": 30.0},
}


def _lengthen(options):
    return tuple((name, 4 * value if name.endswith("timeout_ms") else value) for name, value in options)


if __name__ == "__main__":
    os.environ["STACKD_MIRROR_TIMEOUT"] = "14"
    mtls.SERVER_OPTIONS = _lengthen(mtls.SERVER_OPTIONS)
    mtls.CLIENT_OPTIONS = _lengthen(mtls.CLIENT_OPTIONS)
    for path, times in _LONGER_TIMES.items():
        owner = resolve_name(path)
        for name, value in times.items():
            assert getattr(owner, name) < value, name
            object.__setattr__(owner, name, value)  # the settings are frozen
    main()
