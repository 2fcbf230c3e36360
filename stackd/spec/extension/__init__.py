"""The keys of `x-stackd`, the section for the settings that the Compose format lacks.

`table` declares each of them once, and `key` defines the columns. `kinds` has the simple types of values, and `structured` the
others. Each remaining module belongs to the key of its name. See design/stack-files.
"""
