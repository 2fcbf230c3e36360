"""Deterministic simulation of a whole cluster in one process, in virtual time.

The real code of the managers (orchestration, state storage, dispatcher) and of the agents runs on fake hosts and simulated
connections.
"""
