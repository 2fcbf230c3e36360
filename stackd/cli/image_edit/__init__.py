"""Changes an image in local stack files, for `stackd image set` (docs/design/047).

`stacks` loads the files, `spans` finds the characters to replace, `edit` checks the result, and `repository` commits it.
"""
