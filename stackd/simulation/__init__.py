"""Deterministic simulation of a whole cluster in one process, in virtual time.

The real state writer, decision engine, dispatcher and agents run on fake hosts and simulated connections.
"""
