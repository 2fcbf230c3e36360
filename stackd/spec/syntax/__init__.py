"""Parsers for the small languages inside values: durations, ports, mounts, schedules and constraints."""
