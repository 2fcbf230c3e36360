"""Years of use: `python -m tests.age` simulates the work, and `test_expiry.py` moves the clock of real daemons."""
