"""Networking on a node: applies the desired networks, DNS names and published ports to the kernel.

It deals with the tasks' network interfaces, addresses and ports, and doesn't run tasks.
"""
