"""Cooperation with the host's firewall: ufw, firewalld, or plain iptables and nftables rules.

stackd's own tables can only drop packets. An accept there doesn't override a drop in the administrator's tables, so stackd
appends a few rules to chains whose policy is to drop (design/networks).

rules         a model of firewall rules, and whether they drop a kind of packet for certain
accept_rules  the rules that stackd's devices need
iptables      reads and extends iptables chains, which include ufw's and Docker's
nftables      reads and extends native nftables chains
firewalld     changes firewalld's runtime configuration
commands      the commands that open a port or a device, for messages to users
reconciler    keeps the accept rules in place, and reports what is still blocked
"""
