"""Stores uploaded text files, and counts their words in the background."""

import os

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "documents.settings")
