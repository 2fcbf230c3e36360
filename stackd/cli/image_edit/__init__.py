"""Changes an image in local stack files, for `stackd image set` (design/sources).

`stacks` loads the files, `spans` finds the characters to replace, `effects` compares the result, `edit` checks it, and
`repository` commits it.
"""
