"""Updates of nftables load balancing rules while packets pass through them."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from stackd.net.routing_mesh import rules
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort

pytestmark = pytest.mark.needs("root", "net")


def run_in_new_namespace(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(["unshare", "--net", *command], input=stdin, capture_output=True, text=True, timeout=90, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_no_packet_misses_the_load_balancing_rules_while_they_are_updated() -> None:
    """If a map lookup were a chain's only rule, up to twenty packets would be missed in this time."""
    found = json.loads(run_in_new_namespace(sys.executable, Path(__file__).with_name("changing_rules.py"), "3"))
    assert {kind: counts["missed"] for kind, counts in found.items()} == dict.fromkeys(found, 0)
    assert [counts["led"] > 0 for counts in found.values()] == [True] * 4


def test_incremental_routing_mesh_update_gives_the_same_table_as_a_full_reload() -> None:
    here, other, third = "192.0.2.1", "192.0.2.2", "192.0.2.3"

    def port(number: int, *hosts: str) -> MeshPort:
        return MeshPort(
            protocol="tcp", number=number, service="web", shares=tuple(HostWeight(host=one, tasks=1) for one in hosts)
        )

    def listed(*texts: str) -> list[str]:
        """Load the rulesets and return the table's chains, sorted because nft lists them in creation order."""
        script = "".join(f"nft -f - <<'END'\n{text}END\n" for text in texts) + f"nft list table {rules.TABLE}\n"
        return sorted(part.strip() for part in run_in_new_namespace("sh", "-e", stdin=script).removesuffix("}\n").split("\n\n"))

    before = [port(80, other), port(81, other), port(82, here, other), port(83, other), port(84, here)]
    after = [port(80, other), port(82, other, third), port(83, here), port(84, here, third), port(85, third)]
    old, new = (rules.render_table((other, third), one, here, has_zones=False) for one in (before, after))
    assert listed(old, rules.render_update((other, third), before, after, here)) == listed(new) != listed(old)
    assert "tcp_80" not in rules.render_update((other, third), before, after, here)
