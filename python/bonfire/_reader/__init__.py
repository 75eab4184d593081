"""`bonfire.Dataset` and `bonfire.DataLoader`. They run in a trial, and in the processes of its loaders."""
