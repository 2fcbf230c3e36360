"""Finds the files of a repository that make up each stack."""
