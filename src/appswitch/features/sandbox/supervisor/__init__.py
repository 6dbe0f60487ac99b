"""The supervisor's part of a sandbox: the restricted socket, which is the only way from inside to the switch."""
