"""Jobs that run on a schedule or by hand, and one-off commands: the leader's scheduler and the handlers of `stackd run`."""
