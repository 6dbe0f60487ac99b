"""Whole systems that were configured for localhost, each as an application on one host and on three."""
