"""Settings for development. Nothing here depends on AppSwitch."""

import os

DEBUG = True
SECRET_KEY = "for development only"
ROOT_URLCONF = "notes.urls"
INSTALLED_APPS = ["notes"]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware", "django.middleware.csrf.CsrfViewMiddleware"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# libpq takes the host, the port and the user from PGHOST, PGPORT and PGUSER.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ.get("PGDATABASE", "postgres")}}

# Keep the health checks out of the log.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "filters": {
        "no_health": {
            "()": "django.utils.log.CallbackFilter",
            "callback": lambda record: "/api/health" not in record.getMessage(),
        }
    },
    "handlers": {"console": {"class": "logging.StreamHandler", "filters": ["no_health"]}},
    "loggers": {
        "django.server": {"handlers": ["console"], "level": "INFO", "propagate": False},
        "django.security.DisallowedHost": {"level": "CRITICAL"},  # a check tries another Host before "localhost"
    },
}
