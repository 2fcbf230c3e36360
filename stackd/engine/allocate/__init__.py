"""The allocator: assigns subnets, IP addresses and ports to networks, services and tasks (semantics 15).

Allocations are decided and stored here, and the nodes apply them.
"""
