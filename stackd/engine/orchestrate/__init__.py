"""The orchestrators and the restart logic, which decide which slots a service has and keep a task in each."""
