"""Probes between nodes: frames through the same kind of tunnels as the tasks' traffic, to find blocked paths.

A probe is not answered. Each node notes whose probes arrive, so a block is found with its direction
(design/networks).

paths     the paths between nodes, and which nodes probe each other
tracker   counts the rounds in which a node's probes were missing
sizes     finds the paths that lose large packets
channels  sends and receives the frames
advice    tells users how to open a path
liveness  tells a silent daemon from a dead host
prober    runs the rounds in a thread
"""
