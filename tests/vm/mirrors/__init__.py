"""Trials of mirrored volumes on guests with a real DRBD."""
