"""Releases of examples/stacks/documents, with images that are built from this machine's packages and PyPI."""

from __future__ import annotations

import contextlib
import math
import secrets
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.support.samples import Samples
from benchmarks.support.visitors import SITE, Site, Visit, first_response
from tests.support.images import applications
from tests.support.images.archives import entry, layer

EXAMPLE = Path(__file__).parents[2] / "examples" / "stacks" / "documents"
VISITORS_PER_SECOND = 5
"""Each request opens a database connection, so more would slow down the system that keeps serving."""

TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.1


class ExampleApplication:
    """A copy of the example in `folder`, with the requests that `stackd launch` would declare.

    Its route is plain HTTP, so that both systems serve the same requests.
    """

    def __init__(self, home: Path, load_image: Callable[[bytes], object]) -> None:
        self.folder = shutil.copytree(EXAMPLE, home / "documents")
        self._load_image = load_image
        self._secret_key = secrets.token_hex(16)
        self.edit("route: ${DOMAIN:?}:80", f'route: {{host: {SITE}, port: 80, tls: "off"}}\n      ready: /')
        self.edit("volumes: {shared:", "ready: {path: /, port: 8000}\n      volumes: {shared:")

    def edit(self, old: str, new: str) -> None:
        file = self.folder / "compose.yaml"
        text = file.read_text()
        if old not in text:
            raise ValueError(f"cannot adapt {file}: it lacks {old!r}")
        file.write_text(text.replace(old, new))

    def measure(self, samples: Samples, site: Site, deploy: Callable[[], object]) -> None:
        """Deploy the application, and release a new image in each round."""
        for build in (applications.postgres_image, applications.redis_image, applications.nginx_image):
            self._load_image(build())
        self._prepare("1")
        deploy()
        self._wait_for_worker("1")
        for number in samples.rounds("application"):
            self._measure_release(samples, site._replace(per_second=VISITORS_PER_SECOND), str(number + 2), deploy)

    def _measure_release(self, samples: Samples, site: Site, version: str, deploy: Callable[[], object]) -> None:
        self._prepare(version)
        with ThreadPoolExecutor() as pool, samples.timing_release("application", site, version) as visits:
            began = time.monotonic()
            all_tiers = pool.submit(self._wait_for_all_tiers, visits, version)
            deploy()
        samples.add("application_all_tiers", all_tiers.result() - began, "s")
        old_responses = [visit.ended for visit in visits if visit.is_served and visit.version != version]
        samples.add("application_only_new", max([all_tiers.result(), *old_responses]) - began, "s")

    def _prepare(self, version: str) -> None:
        """Load the image of a version, and name it in `.env`."""
        code = layer(entry("app/documents/__init__.py", _version_module(version), mode=0o644))
        self._load_image(applications.documents_image(EXAMPLE, f"documents:{version}", code))
        variables = f"TAG={version}\nDOMAIN={SITE}\nPOSTGRES_PASSWORD=swordfish\nSECRET_KEY={self._secret_key}\n"
        (self.folder / ".env").write_text(variables)

    def _wait_for_all_tiers(self, visits: list[Visit], version: str) -> float:
        """Return the time at which the web server has answered with a version, and the worker has loaded it."""
        _poll(lambda: first_response(visits, version) < math.inf, f"version {version} does not answer")
        self._wait_for_worker(version)
        return time.monotonic()

    def _wait_for_worker(self, version: str) -> None:
        """Wait for Celery's second process, which it forks once it has loaded the code."""
        _poll(lambda: self._count_worker_processes(version) > 1, f"no worker runs version {version}")

    def _count_worker_processes(self, version: str) -> int:
        count = 0
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if not (process / "cmdline").read_bytes().startswith(b"python3\0-m\0celery\0"):
                    continue
                if self._secret_key.encode() in (process / "environ").read_bytes():
                    count += (process / "root/app/documents/__init__.py").read_bytes() == _version_module(version)
        return count


def _version_module(version: str) -> bytes:
    return (EXAMPLE / "documents/__init__.py").read_text().replace('VERSION = "1"', f'VERSION = "{version}"').encode()


def _poll(is_done: Callable[[], bool], failure: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(failure)
        time.sleep(POLL_SECONDS)
