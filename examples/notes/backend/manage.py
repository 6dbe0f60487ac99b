"""Django's command line. With DEBUGPY_PORT set, a debugger can attach to the development server at that port."""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "notes.settings")
    if (port := os.environ.get("DEBUGPY_PORT")) and os.environ.get("RUN_MAIN"):  # the server, not its reloader
        import debugpy

        debugpy.listen(int(port))
    execute_from_command_line()
