"""Carries UDP to addresses outside AppSwitch, directly or through an egress gateway."""
