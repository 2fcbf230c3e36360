"""Tests that take their commands and files from the pages of the manual. See docs/development/testing.md."""
