"""The manager: a single writer loop changes the state, the dispatcher serves agents, and RPC handlers serve clients."""
