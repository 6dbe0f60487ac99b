"""Decides what a program in a sandbox sees: its files (`layout`), and its environment variables (`environment`).

Every start of a sandbox waits for these modules, so they import almost nothing.
"""
