"""Entry point of `python -m stackd.cli.demo`."""

from stackd.cli.demo.command import main

if __name__ == "__main__":
    main()
