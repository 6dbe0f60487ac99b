"""The supervisor's part of a secure cluster: signed policies, and the queries about trust."""
