"""Semantic checks on a whole stack: conflicting settings, ports and services.

These checks reject only what is invalid on any cluster; capacity is left to the scheduler. Limitations of stackd itself are
warnings, and are all in `ports.py`.
"""
