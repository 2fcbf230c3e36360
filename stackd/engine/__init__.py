"""The orchestration engine, which decides which tasks exist and where they run: admission, orchestrators, allocator and
scheduler.

The engine is pure and synchronous. Every decision is a function of a read-only view of the state, the inputs and the time.
"""
