"""Executors run tasks on the host, as Docker containers or as plain processes. `base` defines their interface."""
