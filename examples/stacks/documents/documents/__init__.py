"""Stores uploaded text files, and counts their words in the background."""

import os

VERSION = "1"

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "documents.settings")
