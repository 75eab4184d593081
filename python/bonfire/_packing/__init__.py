"""Finds what a function needs, and packs that for its trials. Runs in the user's script."""
