"""Entry point for `python -m stackd.cli`, equivalent to the `stackd` console script."""

from stackd.cli.main import main

main()
