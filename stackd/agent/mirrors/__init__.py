"""Keeps this node's copies of mirrored volumes as the leader orders. `next_action` has the rules, and `keeper` the loop."""
