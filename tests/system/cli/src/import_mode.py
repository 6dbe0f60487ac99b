"""Runs its arguments as a command line of `appswitch`, up to where the command would act. Prints the import mode."""

import sys

import appswitch.__main__
import appswitch.cli.main

appswitch.cli.main.main = lambda _: print(sys.get_lazy_imports())
appswitch.__main__.main()
