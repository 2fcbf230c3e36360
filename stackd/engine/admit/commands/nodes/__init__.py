"""Commands for nodes that join, change or leave, and the reports of their tasks."""
