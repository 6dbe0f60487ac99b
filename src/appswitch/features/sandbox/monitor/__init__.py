"""The monitor: a process outside each sandbox that cleans up when the sandbox's command exits.

`monitor` starts it. `leftovers` ends the processes that the command has left behind, which `processes` finds, and
`discarded_files` lists what will be lost with the private folders. None of this needs a running switch.

The monitor is not confined, and AppSwitch may be installed in a folder that the sandbox can write. So these modules
import nothing late. They also import almost nothing, because every start of a sandbox waits for them.
"""
