"""Infrastructure shared by all commands: the invocation, common options, command groups, contexts and error handling."""
