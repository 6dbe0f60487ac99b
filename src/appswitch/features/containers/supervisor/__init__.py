"""The supervisor's part of containers: it admits them, and follows their networks and firewalls."""
