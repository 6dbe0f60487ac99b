"""`make check WHAT=distro`: the packages on an emulated Debian 13 with systemd, AppArmor, Yama and lockdown.

`disk` builds the system from packages.txt and files/, `emulator` boots it, and `machine` runs commands in it.
All checks share one machine, so each must remove what it has added.
"""
