"""The settings of `appswitch up`.

`spec` declares each setting once. The command line reads flags, variables and the settings file by these declarations
(see `cli.settings`), and `parsers` reduces every value to a canonical text, so that values can be saved and compared
however they were written. `effective` holds the settings that a switch runs with.
"""
