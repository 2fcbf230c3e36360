"""The cluster's networks on this node: a bridge for each in a namespace of its own, and an interface in each of their tasks.

plan       from the interfaces that there are to be and those that there are to what has to be done; pure
balance    virtual addresses: who is behind them, and that as nftables text; pure
endpoint   what is done inside a task's network namespace
kernel     carries plans out, and reads back what there is
wiring     holds what is wanted, and keeps the kernel to it
"""
