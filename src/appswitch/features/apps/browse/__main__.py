"""Starts a dialer. It is executed by its path, so that it works in any installation and inside a sandbox."""

import os
import sys

if __name__ == "__main__":
    sys.path.append(os.path.normpath(f"{__file__}/../../../../.."))

    from appswitch.features.apps.browse.dialer import main

    main()
