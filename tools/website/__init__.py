"""Adapts Zensical and its theme to the manual, and checks the site that `make docs` builds with them."""
