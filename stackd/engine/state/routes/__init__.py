"""HTTP routes and published ports, and the tasks that they lead to."""
