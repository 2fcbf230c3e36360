"""The groups of figures of `make bench NAME=scale`. Each module has a `measure(scale)`, and describes its figures."""
