"""Assembles the package for servers: conda-forge's Python, the locked libraries, and this copy of stackd.

It works on any system and for each architecture, because nothing is compiled and nothing of the server's is run. It imports
only the standard library, so `make deb` needs no environment. See design/packaging.
"""
