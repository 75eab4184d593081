"""Generated data, and the programs that judge what bonfire makes of it; see test_judges.py."""
