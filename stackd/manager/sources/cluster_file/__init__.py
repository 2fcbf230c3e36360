"""Applies the cluster file of a commit on the leader. Start with `draft`.

- `draft`: finds the file's changes, by applying it to a copy of the state.
- `describe`: describes the state as entries of the file.
- `merge`: merges the file with the changes that commands have made.
- `commands`: turns entries into the engine's commands.
- `drift`: finds the changes by commands that outlast a commit.
- `losses`: predicts the losses from a change of labels or of the file.
- `ancestry`: keeps an old commit from undoing the removals of a later commit.
- `stand_ins`: placeholder values, with which an empty cluster can check the file.
"""
