"""The program that stands in for every image, and the watcher that finds its processes in /proc."""

import json
import os
import shutil
import tarfile
import threading
import time
from pathlib import Path

from tests.history.compare import Process
from tests.support.images.archives import digest_of, entry, image_config, layer, tar_of

BUSYBOX = "/stand-in/busybox"
ENTRYPOINT = [BUSYBOX, "sh", "/stand-in/start"]
HEALTH_CHECK = {"test": ["CMD", BUSYBOX, "true"], "interval": "1h"}
SERVICE = "STAND_IN_SERVICE"
CRASH = "STAND_IN_CRASH"

SCRIPT = f"""
[ -z "${CRASH}" ] || exit 1
trap 'exit 0' TERM INT
# Leave data in each writable mount, so that stackd has something to protect.
while read -r _ folder _; do
  case $folder in / | /dev* | /proc* | /sys*) ;; *) echo row 2>/dev/null >"$folder/table" ;; esac
done </proc/mounts
for port in $STAND_IN_PORTS; do {BUSYBOX} httpd -p "$port" -h /stand-in/pages; done
{BUSYBOX} sleep 1000000 &
wait
"""
"""It ignores its arguments, which are the service's `command`."""

SCAN_INTERVAL_SECONDS = 0.2
EXEC_SECONDS = 20
"""Time for which a new process is looked at again, since it may not have executed the stand-in yet."""


def image_archive(images, run):
    """Return an archive with an image for each name, which listens on the given ports. `run` marks its processes."""
    files = layer(
        entry("stand-in", kind=tarfile.DIRTYPE),
        entry("stand-in/pages", kind=tarfile.DIRTYPE),
        entry("stand-in/pages/index.html", b"here"),
        entry("stand-in/busybox", Path(shutil.which("busybox")).read_bytes(), mode=0o755),
        entry("stand-in/start", SCRIPT.encode()),
    )
    content = {"layer.tar": files}
    manifest = []
    for name, ports in images.items():
        variables = [f"STAND_IN_RUN={run}", f"STAND_IN_IMAGE={name}", f"STAND_IN_PORTS={' '.join(map(str, sorted(ports)))}"]
        config = json.dumps(image_config([files], {"Env": variables})).encode()
        config_name = f"{digest_of(config).removeprefix('sha256:')}.json"
        content[config_name] = config
        manifest.append({"Config": config_name, "RepoTags": [name], "Layers": ["layer.tar"]})
    return tar_of({**content, "manifest.json": json.dumps(manifest).encode()})


class Watcher:
    """It records each stand-in process of a replay, including those that run only between two commands."""

    def __init__(self, run):
        self._run = run
        self._seen = set()
        self._lock = threading.Lock()
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._watch)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._done.set()
        self._thread.join()

    def running(self):
        return self._scan(_pids())

    def seen(self):
        with self._lock:
            return frozenset(self._seen)

    def _watch(self):
        first_seen = {}
        while not self._done.wait(SCAN_INTERVAL_SECONDS):
            now = time.monotonic()
            first_seen = {pid: first_seen.get(pid, now) for pid in _pids()}
            self._scan(pid for pid, since in first_seen.items() if now - since < EXEC_SECONDS)

    def _scan(self, pids):
        processes = frozenset(filter(None, map(self._process, pids)))
        with self._lock:
            self._seen |= processes
        return processes

    def _process(self, pid):
        """Return the process if it is the first one of a container of this replay."""
        try:
            words = _read(pid, "cmdline").split("\0")[:-1]
            if words[: len(ENTRYPOINT)] != ENTRYPOINT:
                return None
            pid_inside = _read(pid, "status").partition("NSpid:")[2].partition("\n")[0].split()[-1]
            start_time = _read(pid, "stat").rpartition(")")[2].split()[19]
            environment = dict(pair.partition("=")[::2] for pair in _read(pid, "environ").split("\0"))
        except OSError:  # it has ended
            return None
        if pid_inside != "1" or environment.get("STAND_IN_RUN") != self._run:
            return None
        arguments = tuple(words[len(ENTRYPOINT) :])
        return Process(f"{pid}@{start_time}", environment[SERVICE], environment["STAND_IN_IMAGE"], arguments, environment)


def _pids():
    return [name for name in os.listdir("/proc") if name.isdigit()]


def _read(pid, name):
    with open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read().decode(errors="replace")
