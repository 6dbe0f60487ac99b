"""Python source that gives test programs their UDP helpers."""

from system.service.acting import source

HELP = source("udp")
