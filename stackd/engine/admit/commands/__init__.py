"""Commands: the handlers that write an admitted input to the uncommitted state, one module for each feature."""
