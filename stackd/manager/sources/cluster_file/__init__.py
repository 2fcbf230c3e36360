"""The cluster file on the leader: the state as entries, the commands that change them, and what a commit does to them."""
