"""Commands for stack files and stacks: `stackd new`, `schema`, `validate`, `config`, `plan`, `apply` and `stack`."""
