"""The way of published ports to tasks on other nodes.

rules    who gets a connection, and how its answers find back, as nftables text; pure
routes   the device between the hosts, and the routes that lead through it
mesh     holds what is wanted, and keeps the kernel to it
"""
