"""Changes an image in local stack files, for `stackd image set` (docs/design/046).

`stacks` loads the files, `spans` finds the characters to replace, `edit` checks the result, and `repository` commits it.
"""
