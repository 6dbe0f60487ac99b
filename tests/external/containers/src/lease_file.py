"""Takes a lease on a file, so that whoever opens it waits until this process is killed, or for 45 seconds.

It creates the file `held` in the current folder when it has the lease, and `opened` when somebody waits.
"""

import fcntl
import os
import signal
import sys
from pathlib import Path

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
fcntl.fcntl(os.open(sys.argv[1], os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
Path("held").touch()
signal.sigwait([signal.SIGIO])
Path("opened").touch()
signal.pause()
