"""Builds a sandbox around the process of `appswitch run`, before it becomes the program. Start reading at `enter`.

`survey` turns the options into a layout of the file system (`model/sandbox/`), with the help of `tools` and
`repositories`. `root` mounts that layout in the program's mount namespace.
`builder` does both for the compiled launcher. `own_files` keeps the switch and the profiles out of reach,
`surroundings` deals with the folders around the project, `project_homes` finds the project's home, and `lasting_home`
prepares it.

These modules import almost nothing, not even `typing`, because every start of a sandbox waits for them.
"""
