"""Three servers with a floating address, and the ways in which one of them fails."""

import subprocess
from contextlib import contextmanager

from tests.manual.pages import Page
from tests.support.hosts.namespaces import NET

FLOATING_ADDRESS = f"{NET}.100"
PATIENCE_SECONDS = 300

LOST_AFTER_SECONDS = 130
"""Takes the place of the 10 minutes before a restore. It exceeds the limit for a push, which a restore therefore can't help."""


class Servers:
    def __init__(self, cluster):
        self._cluster = cluster
        self.nodes = cluster.nodes[:3]
        self._keepalived = {}

    def until(self, probe, what):
        return self._cluster.eventually(probe, what, PATIENCE_SECONDS)

    def give_address_to(self, node):
        """Run keepalived everywhere, but first on this node, so that its failure hits the visitors."""
        self.close()
        self._start_keepalived(node)
        self.until(lambda: self.holders() == [node], f"{node.name} has the floating address")
        for other in self.others(node):
            self._start_keepalived(other)
        for other in self.others(node):
            log = other.home / "keepalived.log"
            self.until(lambda log=log: "Entering BACKUP STATE" in log.read_text(), "keepalived stands by")

    def holders(self):
        return [node for node in self.nodes if FLOATING_ADDRESS in node.host_of.run("ip", "address")]

    def others(self, node):
        return [other for other in self.nodes if other is not node]

    def replicas(self, service):
        """Return the number of a service's containers that Docker runs on each server."""
        return [len(node.engine.docker("ps", "-q", "--filter", f"name={service}").split()) for node in self.nodes]

    @contextmanager
    def killed(self, node):
        """Cut the server's power, and boot it after the block."""
        self._cluster.network.disconnect(node.host_of)  # first, so that nobody hears of the end of its programs
        node.power_off()
        self._stop_keepalived(node)
        yield
        self._cluster.network.reconnect(node.host_of)
        node.engine.start()
        node.start()
        self._start_keepalived(node)

    @contextmanager
    def cut_off(self, node):
        """Drop what the server exchanges with the others, as a failed private network does. Visitors and VRRP still arrive."""
        for other in self.others(node):
            for source, target in ((node, other), (other, node)):
                target.host_of.run("nft", f"add rule inet cut input ip saddr {source.host_of.address} ip protocol != 112 drop")
        yield
        self._cluster.network.heal()

    def close(self):
        for node in list(self._keepalived):
            self._stop_keepalived(node)

    def _start_keepalived(self, node):
        (recipe,) = (block.text for block in Page("guides/ingress-and-https.md").blocks if "vrrp_instance" in block.source)
        settings = node.home / "keepalived.conf"
        settings.write_text(recipe.replace("203.0.113.100", FLOATING_ADDRESS))
        files = (f"--use-file={settings}", f"--pid={node.home}/keepalived.pid", f"--vrrp_pid={node.home}/vrrp.pid")
        command = [*node.where, "keepalived", "--vrrp", "--dont-fork", "--log-console", *files]
        with (node.home / "keepalived.log").open("w") as log:
            self._keepalived[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def _stop_keepalived(self, node):
        with self._keepalived.pop(node) as process:
            process.terminate()
