"""A cluster behind nftables. tests/vm follows the commands for ufw and firewalld."""

from tests.manual.machines import deploy_shop, operator_of, type_until
from tests.manual.pages import Page
from tests.support.hosts.namespaces import NET

PAGE = Page("operations/firewalls.md")
FIREWALL = """
table inet filter {{
    chain input {{
        type filter hook input priority filter; policy drop
        iifname lo accept
        meta l4proto tcp ct state established accept
        {rules}
    }}
}}
"""
TIMED_OUT = 28


@PAGE.followed("Ports to open", "Restrict published ports", "Find blocked paths")
def test_a_blocked_path_is_reported_the_rules_open_it_and_a_published_port_is_restricted(tmp_path):
    def load(rules, node):
        user.type(f"nft -f {user.write('firewall.nft', FIREWALL.format(rules=rules))}", on=node)

    with operator_of(tmp_path, 2, managers=0) as user:
        user.words["203.0.113.0/24"] = f"{NET}.0/24"
        first, second = user.cluster.nodes
        load(PAGE["Ports to open", 2].text, first)
        load("", second)
        user.cluster.form(1)
        deploy_shop(user, ports=["5432:8000"], deploy={"placement": {"constraints": ["node.hostname == node1"]}})
        user.problem("network")
        assert PAGE["Find blocked paths"].shown_in(user.type("stackd status"), "203.0.113.7", "run `", "`;")
        load(PAGE["Ports to open", 2].text, second)
        user.until(lambda: not user.manager.status().problems, "the path is open")

        friend, stranger = (" ".join(user.cluster.network.add_host(number).enter) for number in (7, 8))
        rules = user.write("ports.nft", PAGE["Restrict published ports"], {"198.51.100.0/24": f"{NET}.8"})
        for node in (second, first):
            request = f"curl -s --connect-timeout 2 {node.host_of.address}:5432"
            type_until(user, f"{stranger} {request}", "shop")
            user.follow(PAGE["Restrict published ports", 1], on=node, words={"/etc/published-ports.nft": rules})
            user.type(f"{stranger} {request}", code=TIMED_OUT)
        for node in (first, second):
            type_until(user, f"{friend} curl -s {node.host_of.address}:5432", "shop")
