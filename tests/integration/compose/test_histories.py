"""Runs the same seeded histories under the real Docker Compose and under stackd, and compares the files that programs find."""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.integration.compose.histories import DIFFERENCES, STEPS, Event, histories_of
from tests.integration.compose.history_support import Pair, image
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts

MANUAL = Path(__file__).parents[3] / "docs/specification/containers.md"
FIRST_PORT = 8000


def long_runs():
    """Return 200 histories, in groups that each share a server."""
    for seed in range(2, 12):
        executor = "process" if seed % 3 == 0 else "docker"
        yield pytest.param(seed, 20, executor, id=f"seed-{seed}-{executor}", marks=pytest.mark.long)


@pytest.mark.needs("root", "net", "docker", "busybox", "docker-compose")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("seed", "count", "executor"), [pytest.param(1, 3, "docker", id="sample"), *long_runs()])
def test_programs_find_the_files_that_they_find_under_compose(seed, count, executor, tmp_path):
    histories = histories_of(seed, count)
    with ExitStack() as started:
        ours, theirs = (started.enter_context(network_of_hosts(1)) for _ in range(2))
        judge = started.enter_context(private_dockerd(namespace=theirs.hosts[0].namespace, firewall=True))
        engines = []
        if executor == "docker":
            engines = [started.enter_context(private_dockerd(namespace=ours.hosts[0].namespace, firewall=True))]
        cluster = started.enter_context(cluster_of(1, engines=engines, network=ours))
        cluster.form(1)
        node = cluster[0]
        for version, has_volume in images_of(histories):
            judge.docker("load", data=image(version, has_volume=has_volume))
            node.load_image(image(version, has_volume=has_volume))
        pairs = [Pair(history, tmp_path, FIRST_PORT + number, judge, node) for number, history in enumerate(histories)]
        faults: dict[Pair, str] = {}
        pool = started.enter_context(ThreadPoolExecutor(count))

        def for_each(action: Callable[[Pair], None]) -> None:
            def attempt(pair: Pair) -> None:
                try:
                    action(pair)
                except Exception:  # the other histories go on, so that one run shows all faults
                    faults[pair] = f"{pair.history._replace(steps=())}\n{pair.trace}\n{traceback.format_exc()}"

            list(pool.map(attempt, [pair for pair in pairs if pair not in faults]))

        for_each(Pair.deploy)
        for number in range(STEPS):
            for_each(lambda pair, number=number: pair.write(number))
            if histories[0].steps[number].event is Event.REBOOT:
                judge.power_off()
                judge.start()
                node.reboot()
            for_each(lambda pair, number=number: pair.play(number))
        print(Counter(line.rpartition("] ")[2] for pair in pairs for line in pair.trace))
        assert not faults, "\n".join(faults.values())


def images_of(histories):
    """Return the version of each image that the histories may deploy, and whether it has a volume."""
    found = set()
    for history in histories:
        releases = sum(step.event is Event.IMAGE for step in history.steps)
        found.update((version, history.has_anonymous_volume) for version in range(1, releases + 2))
    return sorted(found)


@pytest.mark.quick
def test_allowed_differences_are_the_rows_of_the_manuals_table():
    section = MANUAL.read_text().partition("## Differences from Compose")[2].partition("\n## ")[0]
    rows = [line.split(" | ")[0].removeprefix("| ") for line in section.splitlines() if line.startswith("| ")]
    assert rows[1:] == [difference.row for difference in DIFFERENCES]
