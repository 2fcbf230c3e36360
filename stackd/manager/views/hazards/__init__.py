"""Finds the hazards of a stack's definition, whether it runs or is about to be deployed. Read-only.

- `definitions`: the one form of a stack that finders read.
- `finders`: the list of finders, and the hazards of what runs.
- `reports`: those as warnings and problems.
- `databases`, `folders`, `open_ports`, `routes`: the finders.
- `neighbours`, `wildcard_rules`: the hazards that a stack has because of another.
- `data_choices`: the answers to that question.
- `other_environments`: what a stack with a suffix uses of another environment.
- `foreseen`: what they would find on a new server.
"""
