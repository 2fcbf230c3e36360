"""Host diagnostics for `stackd doctor`: checks whether this host can run tasks.

facts     the data collected about the host
probes    collects the facts; the only module that touches the host
checks    turns facts into findings with fixes (pure, so that any kind of host can be tested)
"""
