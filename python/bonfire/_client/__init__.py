"""Starts sweeps and reads their results, through the command `bonfire`. Runs in the user's script."""
