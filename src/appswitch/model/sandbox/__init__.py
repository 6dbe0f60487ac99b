"""Decides what a program in a sandbox sees: its files (`layout`), and its environment variables (`environment`).

`request` has the user's options. `git_config` and `git_index` read what the layout needs from a repository, and
`git_guards` keeps git from losing work.

Every start of a sandbox waits for these modules, so they import almost nothing.
"""
