"""RPC handlers of the Control service that belong to no feature package, and the wiring of all handlers."""
