"""Replica slots: what their tasks are doing, what they wait for, and the operations that change or delete them."""
