"""Runs the function of `bonfire.tune` in a trial.

These files are sent with the function, and stored with its sweep. So they meet the module `bonfire` of
later releases, and may only use what `bonfire/__init__.py` exports for them.
"""
