"""`bonfire.tune`. Runs in the user's script."""
